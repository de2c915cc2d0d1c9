//! An embedded node: a one-node cluster inside this process, with its data in a temporary directory.
//!
//! A test needs only `cribwork_embedded::TestCluster`.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{ClientOptions, Database};
use cribwork_embedded::{LocalNode, connect};
use cribwork_server::{Config, Node, NodeOptions, TokioRuntime, tokio_runtime};

fn main() -> Result<(), Box<dyn Error>> {
    let data_dir = tempfile::tempdir()?;
    let tokio = tokio_runtime(1)?;
    let runtime = TokioRuntime::new(tokio.handle().clone());
    let result = tokio.block_on(run(data_dir.path(), &runtime));

    // The store closes when the node's last task and worker thread have ended. Wait for that before exiting.
    drop(tokio);
    let stopped = runtime.join_workers(Duration::from_secs(30));
    result?;
    assert!(stopped, "a worker thread of the node is still running");
    println!("embedded: ok");
    Ok(())
}

async fn run(data_dir: &Path, runtime: &TokioRuntime) -> Result<(), Box<dyn Error>> {
    // Port 0 picks a free port.
    let config = Config {
        data_dir: data_dir.to_owned(),
        listen: "127.0.0.1:0".to_owned(),
        http: "127.0.0.1:0".to_owned(),
        ..Config::default()
    };
    let options = NodeOptions { runtime: Arc::new(runtime.clone()), ..NodeOptions::new(config) };
    let node = Node::start(options).await?;
    if node.identity().is_none() {
        // The directory is new: initialise a cluster with one range. To join a cluster instead, set `Config::join`.
        node.init(1).await?;
    }
    node.wait_ready().await;

    // This client calls the node directly for reads, writes and timestamps.
    let local = LocalNode::of(&node).ok_or("the node is not a member of a cluster")?;
    let client = connect(ClientOptions::new([node.advertised()]), [local], node.runtime()).await?;
    let db = Database::from(client);

    let before = db.read().await?;
    db.run(async |txn| txn.put("greeting", "hello")).await?;
    assert_eq!(db.read().await?.get("greeting").await?, Some("hello".into()));
    // A snapshot from before the commit does not see the write.
    assert_eq!(before.get("greeting").await?, None);

    db.close().await;
    node.shutdown().await?;
    Ok(())
}
