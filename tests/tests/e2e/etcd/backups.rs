//! Namespaces beside backups: holds, restores into used namespaces, and `etcd delete`.

use cribwork_proto::etcd::etcdserverpb::LeaseRevokeRequest;
use cribwork_proto::etcd::etcdserverpb::request_op::Request::RequestPut;
use cribwork_tests::{Cluster, wait_until};
use serde_json::{Value, json};
use tonic::Code;

use super::client::{Etcd, ask, noise, put_of, txn_of};
use super::history::segments;
use super::{LIMIT, address_in, connect, start};

/// The namespace `default` in `etcd list`, once `is_reached` holds.
fn listed(cluster: &Cluster, what: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    wait_until(what, LIMIT, || {
        let found = cluster.json(&["etcd", "list"])[0].take();
        if is_reached(&found) { Ok(found) } else { Err(found.to_string()) }
    })
}

pub(super) fn keys(etcd: &Etcd) -> Vec<String> {
    let pairs = etcd.all(0).unwrap().kvs;
    pairs.iter().map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect()
}

/// Each round overwrites keys that take 6,600 bytes of the index, compacts, and waits until the quota has noticed.
fn churn(cluster: &Cluster, etcd: &Etcd, rounds: usize) -> Value {
    let puts = txn_of((0..100).map(|key| RequestPut(put_of(format!("{key:02}"), ""))));
    let mut found = Value::Null;
    for _ in 0..rounds {
        etcd.compact(ask(etcd.kv().txn(puts.clone())).unwrap().header.unwrap().revision).unwrap();
        found = listed(cluster, "the purge", |it| {
            it["counted_bytes"] == 6600 && it["quota_bytes"] == 16384
        });
    }
    found
}

#[test]
fn a_hold_refuses_no_write_and_the_next_backup_says_that_it_has_ended() {
    let (directory, (cluster, etcd)) = (tempfile::tempdir().unwrap(), start(1));
    let create = ["backup", "create", directory.path().to_str().unwrap()];
    cluster.run(&["config", "set", "etcd_index_max", "16KiB"]).ok();
    churn(&cluster, &etcd, 1);
    cluster.run(&create).ok();
    let held = churn(&cluster, &etcd, 2);
    assert!(held["index_bytes"].as_u64() > held["quota_bytes"].as_u64(), "{held}");
    assert!(cluster.json(&create)["namespaces"][0]["from"].is_i64());

    churn(&cluster, &etcd, 5);
    listed(&cluster, "the hold ends at the quota", |it| it["held_bytes"] == 0);
    let copied = cluster.run(&create);
    copied.ok();
    assert!(copied.stderr.contains("etcd namespace default is copied again"), "{}", copied.stderr);

    assert_ne!(churn(&cluster, &etcd, 2)["held_bytes"], 0);
    cluster.run(&["config", "set", "disk_reserve", "1000000TiB"]).ok();
    listed(&cluster, "the hold ends on a full disk", |it| it["held_bytes"] == 0);
}

#[test]
fn a_deleted_namespace_tells_its_watchers_and_takes_a_restore() {
    let (directory, (mut cluster, etcd)) = (tempfile::tempdir().unwrap(), start(3));
    let location = directory.path().to_str().unwrap();
    cluster.run(&["config", "set", "split_size", "1MiB"]).ok();
    etcd.put("saved", "v").unwrap();
    let saved = cluster.json(&["backup", "create", location])["timestamp"].to_string();
    let mut seed = 0;
    wait_until("a segment is split off", LIMIT, || {
        seed += 1;
        etcd.put("large", noise(seed, 400_000)).unwrap();
        segments(&cluster).pop().ok_or_else(|| format!("{seed} values"))
    });
    let id = etcd.put_leased("leased", 600);
    let seen = etcd.put("last", "").unwrap();
    let watchers = [0, 1, 2].map(|node| connect(&mut cluster, node, "default").watch(0));

    cluster.run(&["etcd", "delete", "defualt"]).fails(1, &["CW-NAMESPACE-UNKNOWN"]);
    let deleted = cluster.json(&["etcd", "delete", "default"]);
    assert_eq!((&deleted["deleted_keys"], &deleted["deleted_leases"]), (&json!(4), &json!(1)));
    for mut watcher in watchers {
        let told = watcher.response().unwrap();
        assert!(told.canceled && told.compact_revision > seen + 1, "{told:?}");
    }
    assert_eq!(cluster.json(&["etcd", "list"]), json!([]));
    let revoked = ask(etcd.leases().lease_revoke(LeaseRevokeRequest { id }));
    assert_eq!(revoked.unwrap_err().code(), Code::NotFound);
    assert_eq!(cluster.json(&["backup", "create", location])["namespaces"][0]["rows"], 0);

    cluster.run(&["restore", location, "--namespace", "default", "--to", &saved]).ok();
    assert_eq!(keys(&etcd), ["saved"]);
    assert_eq!(listed(&cluster, "the list", |_| true)["data_bytes"], 6);
    assert_eq!(cluster.json(&["verify"])["ok"], true);
}

#[test]
fn a_restore_replaces_a_used_namespace_only_if_asked_and_never_repeats_a_revision() {
    let (directory, (source, etcd)) = (tempfile::tempdir().unwrap(), start(1));
    let location = directory.path().to_str().unwrap();
    let restored = etcd.put("saved", "v").unwrap();
    source.run(&["backup", "create", location]).ok();
    let mut seen = etcd.put("lost", "").unwrap();
    let mut check = |report: Value, etcd: &Etcd| {
        assert_eq!(report["namespaces"][0]["source_revision"], restored);
        assert_eq!(keys(etcd), ["saved"]);
        assert!(etcd.watch(seen + 1).response().unwrap().canceled);
        let before = std::mem::replace(&mut seen, etcd.put("lost", "").unwrap());
        assert!(before < seen && seen < 1 << 53, "{seen} follows {before}");
    };
    for _ in 0..2 {
        let (target, etcd) = start(1);
        check(target.json(&["restore", location]), &etcd);
        target.run(&["restore", location]).fails(1, &["CW-BACKUP-NAMESPACE-USED", "--replace"]);
        assert_eq!(keys(&etcd), ["lost", "saved"]);
        check(target.json(&["restore", location, "--replace"]), &etcd);
        etcd.delete_all();
        check(target.json(&["restore", location]), &etcd);
    }
}

#[test]
fn replace_deletes_nothing_that_it_cannot_replace() {
    let (directory, (mut cluster, etcd)) = (tempfile::tempdir().unwrap(), start(1));
    let location = directory.path().to_str().unwrap();
    ask(etcd.kv().txn(txn_of((0..100).map(|key| RequestPut(put_of(format!("{key:02}"), ""))))))
        .unwrap();
    cluster.run(&["backup", "create", location]).ok();
    cluster.run(&["etcd", "delete", "default"]).ok();
    let deleted = directory.path().join("deleted").display().to_string();
    cluster.run(&["backup", "create", &deleted]).ok();
    etcd.put("live", "v").unwrap();

    cluster.run(&["config", "set", "etcd_index_max", "4KiB"]).ok();
    listed(&cluster, "the quota", |it| it["quota_bytes"] == 4096);
    for extra in [&["--dry-run"][..], &["--namespace", "default"], &[]] {
        let restore = [&["restore", location, "--replace"], extra].concat();
        cluster.run(&restore).fails(1, &["CW-BACKUP-QUOTA", "6600 bytes"]);
    }
    cluster.run(&["restore", &deleted, "--replace"]).ok();
    let node = cluster.node(0);
    let own = format!("http://{}", address_in(|| node.log(), "default"));
    cluster.run(&["etcd", "import", "--from", &own, "--replace"]).fails(64, &["this cluster"]);
    assert_eq!(keys(&etcd), ["live"]);
}
