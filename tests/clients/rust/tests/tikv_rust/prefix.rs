//! Keys under one prefix of 40 bytes, while ranges split inside it and merge, and a node is killed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use cribwork_tests::{Cluster, Load, Pulse, reshape, wait_until_async};
use cribwork_types::SplitMix64;
use cribwork_types::key_shape::LONG_PREFIX;
use tikv_client::{CheckLevel, KvPair, RawClient, TransactionClient, TransactionOptions};

use super::config;

const LIMIT: Duration = Duration::from_secs(120);
const KEYS: u64 = 60;

type Rows = BTreeMap<String, String>;

#[test]
fn tikvs_rust_client_sees_every_row_under_a_prefix() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let (mut load, endpoints) = (Load::new(), cluster.endpoints());
    load.spawn(|pulse| follow_the_model(endpoints, pulse));
    for round in 0..2 {
        load.wait_for(2, LIMIT);
        reshape(&cluster, [10, 25, 40].map(|number| key(number + 7 * round)));
        cluster.run(&["split", &key(30 + round)]).ok();
        load.wait_for(2, LIMIT);
        cluster.node(round as usize).kill9();
        load.wait_for(2, LIMIT);
        cluster.node(round as usize).restart();
        cluster.wait_ready();
    }
    load.finish();
}

/// The first key lies before the prefix, and the last one after it.
fn key(number: u64) -> String {
    match number {
        0 => "before".to_owned(),
        KEYS.. => "zz-after".to_owned(),
        _ => format!("{LONG_PREFIX}{number:04}"),
    }
}

/// Repeats a call until it succeeds. Every call here may take effect twice.
async fn retried<T, F>(call: impl Fn() -> F) -> T
where
    F: Future<Output = tikv_client::Result<T>>,
{
    let attempt = || async { call().await.map_err(|error| error.to_string()) };
    wait_until_async("a call succeeds", LIMIT / 2, attempt).await
}

fn listed(pairs: impl IntoIterator<Item = KvPair>) -> Vec<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    pairs.into_iter().map(|KvPair(key, value)| (text(key.into()), text(value))).collect()
}

fn part(rows: &Rows, start: &str, end: &str) -> Vec<(String, String)> {
    rows.clone().into_iter().filter(|(key, _)| (start..end).contains(&key.as_str())).collect()
}

async fn follow_the_model(endpoints: Vec<String>, pulse: Pulse) {
    let connect = || RawClient::new_with_config(endpoints.clone(), config());
    let warm = retried(connect).await;
    let transactions =
        retried(|| TransactionClient::new_with_config(endpoints.clone(), config())).await;
    let (mut raw, mut committed, mut random) = (Rows::new(), Rows::new(), SplitMix64::new(1));
    while pulse.goes_on() {
        let value = random.next_u64().to_string();
        let mut any_key = || key(random.next_u64() % (KEYS + 1));
        let written: Rows = (0..12).map(|_| (any_key(), value.clone())).collect();
        let mut cut = [any_key(), any_key(), any_key(), any_key()];
        cut.sort();
        write_raw(&warm, &mut raw, &written, &cut).await;
        retried(|| commit(&transactions, &written)).await;
        committed.extend(written);

        let spans = [("a", "zzz"), (LONG_PREFIX, "zzz"), ("a", &cut[2]), (&cut[0], &cut[3])];
        let spans = spans.map(|(start, end)| start.to_owned()..end.to_owned());
        for span in spans.into_iter().filter(|span| !span.is_empty()) {
            // Each attempt has its own client, because one that cannot connect to a node keeps its route there.
            let new = retried(|| async { raw_scan(&connect().await?, span.clone()).await }).await;
            for rows in [new, retried(|| raw_scan(&warm, span.clone())).await] {
                assert_eq!(listed(rows), part(&raw, &span.start, &span.end), "{span:?}");
            }
            let rows = retried(|| scan(&transactions, span.clone())).await;
            assert_eq!(listed(rows), part(&committed, &span.start, &span.end), "{span:?}");
        }
        let get_all = || async { connect().await?.batch_get((0..=KEYS).map(key)).await };
        let mut rows = listed(retried(get_all).await);
        rows.sort();
        assert_eq!(rows, part(&raw, "a", "zzz"));
        pulse.beat();
    }
}

/// Puts `written`, deletes from the second key of `cut` up to the third, and changes its first and last key.
async fn write_raw(client: &RawClient, model: &mut Rows, written: &Rows, cut: &[String; 4]) {
    retried(|| client.batch_put(written.clone())).await;
    model.extend(written.clone());
    if cut[1] < cut[2] {
        retried(|| client.delete_range(cut[1].clone()..cut[2].clone())).await;
        model.retain(|key, _| !(&cut[1]..&cut[2]).contains(&key));
    }
    retried(|| client.put_with_ttl(cut[0].clone(), "mortal", 1000)).await;
    model.insert(cut[0].clone(), "mortal".to_owned());
    let left = retried(|| client.get_key_ttl_secs(cut[0].clone())).await;
    assert!(left.is_some_and(|left| (800..=1000).contains(&left)), "{left:?}");

    let old = model.insert(cut[3].clone(), "swapped".to_owned()).map(String::into_bytes);
    // This client deletes no range in atomic mode.
    let atomic = client.with_atomic_for_cas();
    let swap = || atomic.compare_and_swap(cut[3].clone(), old.clone(), "swapped");
    let (previous, _) = retried(swap).await;
    let now = retried(|| client.get(cut[3].clone())).await;
    assert_eq!(now.as_deref(), Some(&b"swapped"[..]));
    assert!(previous == old || previous == now, "{previous:?}");
}

/// The client's scan keeps its route to a dead leader for ever. A batch scan replaces such routes.
async fn raw_scan(client: &RawClient, span: Range<String>) -> tikv_client::Result<Vec<KvPair>> {
    let rows = client.scan(span.clone(), 1000).await;
    if rows.is_err() {
        client.batch_scan([span], 1).await?;
    }
    rows
}

fn options() -> TransactionOptions {
    TransactionOptions::new_optimistic().drop_check(CheckLevel::None)
}

async fn commit(client: &TransactionClient, rows: &Rows) -> tikv_client::Result<()> {
    let mut transaction = client.begin_with_options(options()).await?;
    for (key, value) in rows.clone() {
        transaction.put(key, value).await?;
    }
    transaction.commit().await.map(drop)
}

async fn scan(client: &TransactionClient, span: Range<String>) -> tikv_client::Result<Vec<KvPair>> {
    let mut snapshot = client.snapshot(client.current_timestamp().await?, options());
    Ok(snapshot.scan(span, 1000).await?.collect())
}
