//! `cribwork txn show`: a transaction's status, while it runs and afterwards. `top` and `txn abort`: its owner and end.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client, ClientOptions, Mode, Transaction, TransactionOptions};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Cluster, Load, wait_until};
use serde_json::{Value, json};
use tokio::runtime::Handle;

/// In the first range and in the last one.
const KEYS: [&str; 2] = ["a", "\u{10FFFF}z"];
const LIMIT: Duration = Duration::from_secs(20);

/// Begins a transaction and locks its keys.
async fn begin(client: &Client) -> Transaction {
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    for key in KEYS {
        transaction.get_for_update(key).await.unwrap();
        transaction.put(key, "x").unwrap();
    }
    transaction
}

fn show(cluster: &Cluster, transaction: &Transaction, more: &[&str]) -> Value {
    let ts = transaction.start_ts().to_string();
    cluster.json(&[&["txn", "show", &ts], more].concat())
}

/// Waits until what is left to do in the background is done.
fn ends(cluster: &Cluster, transaction: &Transaction) -> Value {
    wait_until("its locks are gone", LIMIT, || {
        let shown = show(cluster, transaction, &[]);
        if shown["locked"] == 0 { Ok(shown) } else { Err(shown.to_string()) }
    })
}

#[test]
fn a_transaction_can_be_looked_up_by_its_start() {
    let cluster = Cluster::with_ranges(3, 4);
    let clients = Load::new();
    let client = clients.block_on(async {
        let runtime = Arc::new(TokioRuntime::new(Handle::current()));
        Client::connect(ClientOptions::new(cluster.endpoints()), runtime).await.unwrap()
    });
    let open = clients.block_on(begin(&client));
    let running = show(&cluster, &open, &[]);
    assert_eq!((&running["state"], &running["locked"]), (&json!("running"), &json!(2)));
    let locks = running["locks"].as_array().expect("a list");
    assert_eq!((&locks[0]["key"], &locks[1]["key"]), (&json!(KEYS[0]), &json!(KEYS[1])));
    assert_eq!((&locks[0]["kind"], &running["commit_ts"]), (&json!("pessimistic"), &Value::Null));
    assert_ne!(locks[0]["range"], locks[1]["range"], "{running}");
    assert_eq!(locks[1]["primary_hex"], locks[0]["key_hex"], "{running}");
    let one = show(&cluster, &open, &["--key", KEYS[1]]);
    assert_eq!((&one["state"], &one["locked"]), (&json!("running"), &json!(2)), "and the primary");

    let commit_ts = clients.block_on(open.commit()).unwrap().get();
    let committed = ends(&cluster, &open);
    assert_eq!((&committed["state"], &committed["committed"]), (&json!("committed"), &json!(2)));
    assert_eq!(committed["commit_ts"], commit_ts);
    let words = cluster.run(&["txn", "show", &open.start_ts().to_string()]);
    assert!(words.ok().contains(&format!("committed at {commit_ts}")), "{words:?}");

    let given_up = clients.block_on(begin(&client));
    given_up.rollback();
    let rolled_back = ends(&cluster, &given_up);
    assert_eq!(
        (&rolled_back["state"], &rolled_back["rolled_back"]),
        (&json!("rolled_back"), &json!(2))
    );

    let blocker = clients.block_on(begin(&client));
    let start_ts = blocker.start_ts().get();
    wait_until("its owner is listed", LIMIT, || {
        let top = cluster.json(&["top"]);
        let is_listed = |it: &Value| it["start_ts"] == start_ts && it["owner"].is_string();
        let found = top["transactions"].as_array().expect("a list").iter().any(is_listed);
        if found { Ok(()) } else { Err(top.to_string()) }
    });
    let aborted = cluster.json(&["txn", "abort", &start_ts.to_string()]);
    assert_eq!((&aborted["state"], &aborted["complete"]), (&json!("released"), &json!(true)));
    assert_eq!(ends(&cluster, &blocker)["state"], "rolled_back");
    assert!(clients.block_on(blocker.commit()).is_err(), "an aborted transaction committed");

    let reader = clients.block_on(client.begin()).unwrap();
    assert_eq!(show(&cluster, &reader, &[])["state"], "unknown");
}
