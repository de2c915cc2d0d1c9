//! GC reclaims the space of old versions and deleted values, and keeps the newest versions.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Client, ClientOptions};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Cluster, Load, http_get, wait_until};
use cribwork_types::KeyRange;
use tokio::runtime::Handle;

const KEYS: u32 = 1000;
const VALUE_BYTES: usize = 128;
const LIMIT: Duration = Duration::from_secs(240);

/// How often each key is overwritten.
const VERSIONS: usize = 60;

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&(number * (u32::MAX / KEYS)).to_be_bytes())
}

fn value(version: usize) -> Bytes {
    format!("{version:08}").repeat(VALUE_BYTES / 8).into()
}

async fn connect(cluster: &Cluster) -> Client {
    let runtime = Arc::new(TokioRuntime::new(Handle::current()));
    Client::connect(ClientOptions::new(cluster.endpoints()), runtime).await.unwrap()
}

async fn write_all(client: &Client, version: usize) {
    let transaction = client.begin().await.unwrap();
    for number in 0..KEYS {
        transaction.put(key(number), value(version)).unwrap();
    }
    transaction.commit().await.unwrap();
}

/// Estimated bytes of all ranges.
fn size_bytes(cluster: &Cluster) -> u64 {
    let ranges = cluster.json(&["ranges"]);
    ranges.as_array().unwrap().iter().filter_map(|range| range["size_bytes"].as_u64()).sum()
}

async fn check_last_version(client: &Client) {
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let rows = snapshot.scan(KeyRange::all(), KEYS + 1).await.unwrap();
    let expected = (0..KEYS).map(|number| (key(number), value(VERSIONS - 1)));
    assert!(rows.into_iter().eq(expected), "GC has changed what a read returns");
}

#[test]
fn gc_reclaims_the_space_of_old_versions() {
    let cluster = Cluster::with_ranges(3, 1);
    let clients = Load::new();
    let client = clients.block_on(connect(&cluster));
    for version in 0..VERSIONS {
        clients.block_on(write_all(&client, version));
    }
    let live = u64::from(KEYS) * (VALUE_BYTES as u64 + 40);
    let mut full = 0;
    wait_until("the sizes to be known", LIMIT, || {
        let before = std::mem::replace(&mut full, size_bytes(&cluster));
        if full > 2 * live && full == before { Ok(()) } else { Err(format!("{full} bytes")) }
    });
    let ts = clients.block_on(client.timestamp()).unwrap();
    assert_eq!(clients.block_on(client.update_gc_safe_point(ts)).unwrap(), ts);
    wait_until("the room to come back", LIMIT, || {
        clients.block_on(check_last_version(&client));
        match size_bytes(&cluster) {
            size if size <= 2 * live => Ok(()),
            size => Err(format!("{size} bytes of {full}, {live} are alive")),
        }
    });
    clients.block_on(check_last_version(&client));
}

/// Bytes of one set of [`blobs`].
const BLOBS_BYTES: u64 = 6 << 20;

/// 24 large, incompressible values under keys that begin with `prefix`.
fn blobs(prefix: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut state = u64::from(prefix);
    let mut byte = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as u8
    };
    let mut value = || (0..BLOBS_BYTES / 24).map(|_| byte()).collect();
    (0..24).map(|number| (vec![prefix, number], value())).collect()
}

/// Bytes of a node's table files, blob files and write-ahead log.
fn disk_bytes(data: &Path) -> u64 {
    let files = std::fs::read_dir(data.join("db")).unwrap().flatten();
    let holds_data = |kind: &OsStr| ["sst", "blob", "log"].iter().any(|it| kind == *it);
    let files = files.filter(|it| it.path().extension().is_some_and(holds_data));
    files.flat_map(|file| file.metadata()).map(|metadata| metadata.len()).sum()
}

fn wait_for_space(data: &Path, bytes_max: u64) {
    wait_until("the space to come back", LIMIT, || match disk_bytes(data) {
        bytes if bytes <= bytes_max => Ok(()),
        bytes => Err(format!("{bytes} bytes on disk")),
    });
}

#[test]
fn the_space_of_large_values_comes_back_across_a_crash() {
    let mut cluster = Cluster::with_ranges(1, 4);
    let clients = Load::new();
    let client = clients.block_on(connect(&cluster));
    let (deleted, trimmed, expiring, versioned) = (0x10, 0x50, 0x90, 0xD0);
    clients.block_on(async {
        client.raw().batch_put(blobs(deleted)).await.unwrap();
        client.raw().batch_put(blobs(trimmed)).await.unwrap();
        let transaction = client.begin().await.unwrap();
        blobs(versioned).into_iter().for_each(|(key, value)| transaction.put(key, value).unwrap());
        transaction.commit().await.unwrap();
        for (key, value) in blobs(expiring) {
            client.raw().put_with_ttl(key, value, Duration::from_secs(5)).await.unwrap();
        }
    });
    // A clean stop moves the values to table files.
    cluster.node(0).stop("TERM");
    cluster.node(0).restart();
    cluster.wait_ready();
    let data = cluster.node(0).flags().data.clone();
    let full = disk_bytes(&data);
    assert!(full >= 3 * BLOBS_BYTES);
    let client = clients.block_on(connect(&cluster));
    clients.block_on(async {
        let keys = |prefix| blobs(prefix).into_iter().map(|(key, _)| key);
        client.raw().put("kept", "value").await.unwrap();
        client.raw().batch_delete(keys(deleted)).await.unwrap();
        client.raw().delete_range(KeyRange::new(vec![trimmed], vec![trimmed + 1])).await.unwrap();
        let transaction = client.begin().await.unwrap();
        keys(versioned).for_each(|key| transaction.delete(key).unwrap());
        transaction.commit().await.unwrap();
        client.update_gc_safe_point(client.timestamp().await.unwrap()).await.unwrap();
    });
    // The crash must not replay the deletions from the Raft log, which would count them again.
    cluster.run(&["kv", "put", "synced", "value"]).ok();
    cluster.node(0).kill9();
    cluster.node(0).restart();
    // The Raft logs may still hold a copy of everything, and the expiring values may never have reached a file.
    wait_for_space(&data, full - 3 * BLOBS_BYTES + BLOBS_BYTES / 2);
    wait_until("all four sets to leave the table files", LIMIT, || match size_bytes(&cluster) {
        bytes if bytes < BLOBS_BYTES / 2 => Ok(()),
        bytes => Err(format!("{bytes} bytes in ranges")),
    });
    assert_eq!(cluster.run(&["kv", "get", "kept"]).ok().trim(), "value");
}

#[test]
fn the_space_of_a_replica_that_moved_away_comes_back() {
    let mut cluster = Cluster::with_ranges(1, 1);
    cluster.run(&["config", "set", "replication_factor", "1"]).ok();
    let clients = Load::new();
    let client = clients.block_on(connect(&cluster));
    clients.block_on(client.raw().batch_put(blobs(1))).unwrap();
    cluster.node(0).stop("TERM");
    cluster.node(0).restart();
    cluster.wait_ready();
    let data = cluster.node(0).flags().data.clone();
    assert!(disk_bytes(&data) >= BLOBS_BYTES);
    cluster.grow(1);
    cluster.wait_ready();
    cluster.spawn(&["decommission", "1", "--timeout", "60s"]).wait(LIMIT).ok();
    wait_for_space(&data, BLOBS_BYTES / 2);
    let (key, value) = blobs(1).remove(7);
    let client = clients.block_on(connect(&cluster));
    assert_eq!(clients.block_on(client.raw().get(key)).unwrap(), Some(value.into()));
}

/// The size of the files that hold the Raft logs of the node with this HTTP address.
fn log_file_bytes(http: &str) -> Result<u64, String> {
    let page = http_get(http, "/metrics")?.1;
    let series = r#"cribwork_rocksdb_file_bytes{cf="raft"} "#;
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.parse().ok());
    value.ok_or_else(|| format!("no series {series}"))
}

#[test]
fn the_space_of_the_logs_for_a_returned_node_comes_back() {
    // At this scale, the nodes compact their logs for 8 MiB of deleted entries.
    const SCALE: u64 = 512;
    const DEAD_BYTES_MAX: u64 = 8 << 20;
    let mut cluster = Cluster::with_ranges(3, 1);
    cluster.run(&["config", "set", "split_size", "256MiB"]).ok();
    for node in cluster.nodes() {
        node.scale_down(SCALE);
        node.reconfigure("raft.log-bytes-max = '32GiB'");
    }
    cluster.wait_ready();
    let clients = Load::new();
    let client = clients.block_on(connect(&cluster));
    cluster.node(2).stop("TERM");
    for (key, value) in (1..=4).flat_map(blobs) {
        clients.block_on(client.raw().put(key, value)).unwrap();
    }
    let survivors = [0, 1].map(|number| cluster.node(number).flags().http.clone());
    for http in &survivors {
        wait_until("the logs to be kept", LIMIT, || match log_file_bytes(http)? {
            bytes if bytes > 2 * DEAD_BYTES_MAX => Ok(()),
            bytes => Err(format!("they take {bytes} bytes")),
        });
    }
    cluster.node(2).restart();
    for http in &survivors {
        wait_until("the space to come back", LIMIT, || match log_file_bytes(http)? {
            bytes if bytes < DEAD_BYTES_MAX => Ok(()),
            bytes => Err(format!("the logs take {bytes} bytes")),
        });
    }
}
