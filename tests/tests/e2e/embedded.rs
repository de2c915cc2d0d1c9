//! A node inside the program that uses it.

use cribwork_client::ClientOptions;
use cribwork_embedded::{LocalNode, connect};
use cribwork_engine::MemoryEngine;
use cribwork_server::{Config, Node, NodeOptions};

#[tokio::test]
async fn a_program_uses_the_node_that_it_runs() {
    let any_port = || "127.0.0.1:0".to_owned();
    let config = Config { listen: any_port(), http: any_port(), ..Config::default() };
    let options = NodeOptions { engine: Some(MemoryEngine::new()), ..NodeOptions::new(config) };
    let node = Node::start(options).await.unwrap();
    assert!(LocalNode::of(&node).is_none(), "it belongs to no cluster yet");
    node.init(2).await.unwrap();
    node.wait_ready().await;

    let options = ClientOptions::new([node.advertised()]);
    let client = connect(options, LocalNode::of(&node), node.runtime()).await.unwrap();
    let keys = [&b"\x01"[..], &b"\xF0"[..]];
    let transaction = client.begin().await.unwrap();
    keys.iter().for_each(|key| transaction.put(*key, "one in each range").unwrap());
    let commit_ts = transaction.commit().await.unwrap();
    assert_eq!(client.snapshot(commit_ts).batch_get(keys).await.unwrap().len(), 2);
    client.wait_for_cleanup().await;
    node.shutdown().await.unwrap();
}
