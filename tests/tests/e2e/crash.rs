//! All nodes crash at once while clients write.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cribwork_client::{Client, ClientOptions};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Cluster, Load, Pulse};
use serde_json::Value;
use tokio::runtime::Handle;

const TASKS: u8 = 4;
const WRITES_BEFORE: u64 = 300;

/// What clients know of their writes: the key's number, and whether it was acknowledged.
type Ledger = Arc<Mutex<HashMap<u32, bool>>>;

/// Spread over all ranges.
fn key(half: u8, number: u32) -> Vec<u8> {
    let spread = (number.wrapping_mul(0x9E37_79B1) >> 24) as u8;
    [&[spread ^ half], format!("crash/{half}/{number}").as_bytes()].concat()
}

fn value(number: u32) -> Vec<u8> {
    format!("value of {number}").into_bytes()
}

fn numbers(task: u8) -> impl Iterator<Item = u32> {
    (0..).map(move |count| count * u32::from(TASKS) + u32::from(task))
}

pub(crate) async fn connect(endpoints: Vec<String>) -> Client {
    let runtime = Arc::new(TokioRuntime::new(Handle::current()));
    Client::connect(ClientOptions::new(endpoints), runtime).await.unwrap()
}

async fn put_raw(endpoints: Vec<String>, task: u8, ledger: Ledger, pulse: Pulse) {
    let client = connect(endpoints).await.raw();
    for number in numbers(task) {
        if client.put(key(0, number), value(number)).await.is_ok() {
            ledger.lock().unwrap().insert(number, true);
            pulse.beat();
        }
    }
}

/// Writes two keys per transaction, usually in different ranges.
async fn put_pairs(endpoints: Vec<String>, task: u8, ledger: Ledger, pulse: Pulse) {
    let client = connect(endpoints).await;
    for number in numbers(task) {
        let Ok(txn) = client.begin().await else { continue };
        for half in [0, 0x80] {
            txn.put(key(half, number), value(number)).unwrap();
        }
        ledger.lock().unwrap().insert(number, false);
        if txn.commit().await.is_ok() {
            ledger.lock().unwrap().insert(number, true);
            pulse.beat();
        }
    }
}

#[test]
fn acknowledged_writes_survive_a_crash_of_all_nodes() {
    let mut cluster = Cluster::with_ranges(3, 8);
    let (raw, txn) = (Ledger::default(), Ledger::default());
    let mut load = Load::new();
    for task in 0..TASKS {
        load.spawn(|pulse| put_raw(cluster.endpoints(), task, raw.clone(), pulse));
        load.spawn(|pulse| put_pairs(cluster.endpoints(), task, txn.clone(), pulse));
    }
    for round in 0..2 {
        load.wait_for(WRITES_BEFORE, Duration::from_secs(60));
        for node in cluster.nodes() {
            node.kill9();
        }
        for node in cluster.nodes() {
            node.restart();
        }
        cluster.wait_ready();
        eprintln!("round {round}: {} writes acknowledged", load.done());
    }
    // Clients go on by themselves once the nodes are back.
    load.wait_for(1, Duration::from_secs(60));
    load.abort();
    let (raw, txn) = (raw.lock().unwrap().clone(), txn.lock().unwrap().clone());
    load.block_on(check_raw(cluster.endpoints(), &raw));
    check_pairs(&cluster, &txn);
    cluster.wait_for_leaders();
}

async fn check_raw(endpoints: Vec<String>, ledger: &HashMap<u32, bool>) {
    let client = connect(endpoints).await.raw();
    let numbers: Vec<_> = ledger.keys().copied().collect();
    for numbers in numbers.chunks(64) {
        let keys = numbers.iter().map(|number| key(0, *number));
        let found = client.batch_get(keys).await.unwrap();
        let found: HashMap<_, _> = found.into_iter().collect();
        for number in numbers {
            let stored = found.get(&key(0, *number)[..]);
            assert_eq!(stored, Some(&value(*number).into()), "acknowledged write {number} is lost");
        }
    }
}

fn check_pairs(cluster: &Cluster, ledger: &HashMap<u32, bool>) {
    let rows = cluster.json(&["txn", "scan", "", "", "--limit", "10240"]);
    let rows = rows.as_array().expect("a list").iter();
    let text = |row: &Value, field: &str| row[field].as_str().unwrap().to_owned();
    let found: HashMap<String, String> =
        rows.map(|row| (text(row, "key_hex"), text(row, "value"))).collect();
    let mut wrong = Vec::new();
    for (number, acknowledged) in ledger {
        let halves = [0, 0x80].map(|half| found.get(&hex(&key(half, *number))));
        let right = value(*number);
        let both = halves.iter().all(|it| it.is_some_and(|it| it.as_bytes() == right));
        let none = halves.iter().all(Option::is_none);
        if !both && (*acknowledged || !none) {
            wrong.push((number, acknowledged, halves));
        }
    }
    assert!(wrong.is_empty(), "number, acknowledged, what is left: {wrong:?}");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
