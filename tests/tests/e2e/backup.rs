//! `backup` and `restore`, with a directory. `tests/clients/backup` covers S3, JuiceFS and faults.

mod increments;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_client::{Client, KeyRange};
use cribwork_tests::{Cluster, Load, Process, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

fn new_target(source: &Cluster) -> Cluster {
    source.beside(1).initialised(1)
}

/// Imports `count` transactional keys with values of 1,000 bytes, under the prefixes `0/` and `z/`.
fn fill(cluster: &Cluster, count: usize) {
    let row = |number: usize| {
        let key = format!("{}/{number:05}", ["0", "z"][number % 2]);
        format!("{}\n", json!({ "key": key, "value": format!("{number:01000}") }))
    };
    let rows: String = (0..count).map(row).collect();
    cluster.pipe(&["txn", "import", "--timeout", "60s"], rows.as_bytes()).ok();
}

fn export(cluster: &Cluster, api: &str) -> String {
    cluster.run(&[api, "export", "--timeout", "60s"]).ok().to_owned()
}

/// The output of `backup create`, without the fields that `list` and `verify` lack.
fn listed(mut created: Value) -> Value {
    let is_own = |name: &str| name.starts_with("resumed_") || name.starts_with("copied_");
    created.as_object_mut().unwrap().retain(|name, _| !is_own(name));
    created
}

fn data_files(location: &Path) -> Vec<PathBuf> {
    let entries = |path: PathBuf| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries(location.join("data")).flat_map(entries).collect()
}

/// Starts a restore that takes 30 s for each thousand keys, and waits until it has written some.
fn slow_restore(target: &Cluster, url: &str) -> Process {
    let restore = target.spawn(&["restore", url, "--rate-limit", "33kB"]);
    wait_until("the restore writes keys", LIMIT, || match export(target, "txn").lines().count() {
        count @ ..10 => Err(format!("{count} keys")),
        _ => Ok(()),
    });
    restore
}

#[test]
fn a_restore_brings_back_every_keyspace() {
    let (source, directory) = (Cluster::with_ranges(1, 8), TempDir::new().unwrap());
    let location = directory.path().join("new directory");
    let url = location.to_str().unwrap();
    fill(&source, 200);
    let large = |key| json!({ "key": key, "value": "v".repeat(6 << 20) }).to_string();
    let edges = [
        json!({ "key_hex": "00", "value": "" }).to_string(),
        json!({ "key_hex": "ff".repeat(8192), "value_hex": "ff00" }).to_string(),
    ];
    let rows = [&["l0", "l1", "l2", "l3"].map(large)[..], &edges].concat().join("\n");
    source.pipe(&["txn", "import", "--timeout", "60s"], rows.as_bytes()).ok();
    source.pipe(&["kv", "import"], edges.join("\n").as_bytes()).ok();
    for family in ["default", "lock", "write"] {
        source.run(&["kv", "put", "0/00000", family, "--cf", family]).ok();
    }
    Load::new().block_on(async {
        let client = Client::connect_to(source.endpoints()).await.unwrap();
        for family in ["default", "lock"] {
            client.raw().with_cf(family).put_empty_key("raw", Duration::ZERO).await.unwrap();
        }
        client.transact(Default::default(), async |txn| txn.put_empty_key("txn")).await.unwrap();
    });
    let before = [export(&source, "txn"), export(&source, "kv")];
    source.run(&["kv", "put", "lasting", "1", "--ttl", "1h"]).ok();
    source.run(&["kv", "put", "brief", "1", "--ttl", "3s"]).ok();

    let created = source.run(&["backup", "create", url, "--output", "json"]);
    assert!(created.stderr.contains("raw keys have no snapshot"), "{created:?}");
    let backup = listed(created.json());
    assert_eq!((&backup["number"], &backup["txn_rows"]), (&json!(1), &json!(207)));
    assert_eq!(source.json(&["backup", "list", url]), json!([backup]));
    source.run(&["txn", "delete", "--prefix", "z/"]).ok();
    assert_eq!(source.json(&["backup", "verify", url, "--against"])["compared"], true);
    for file in data_files(&location) {
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    }
    wait_until("a key expires", LIMIT, || match source.run(&["kv", "get", "brief"]).code {
        Some(0) => Err("it is there".to_owned()),
        _ => Ok(()),
    });

    let target = new_target(&source);
    target.run(&["config", "set", "split_size", "8MiB"]).ok();
    let restored = target.run(&["restore", url, "--output", "json"]);
    assert!(restored.stderr.contains("this cluster keeps 8MiB"), "{restored:?}");
    assert_eq!(restored.stderr.matches("WARN").count(), 1, "{restored:?}");
    assert_eq!(restored.json()["digest"], backup["digest"]);
    let lasting = target.run(&["kv", "export", "--prefix", "lasting"]).json();
    assert!((3000..3602).contains(&lasting["ttl"].as_u64().unwrap()), "{lasting}");
    target.run(&["kv", "delete", "lasting"]).ok();
    assert!([export(&target, "txn"), export(&target, "kv")] == before);
    assert!(target.json(&["ranges"]).as_array().unwrap().len() > 2, "the target was split");
    target.run(&["restore", url]).fails(1, &["not empty", "CW-BACKUP-NOT-EMPTY"]);
    target.run(&["backup", "create", url]).fails(1, &["CW-BACKUP-OTHER-SOURCE"]);

    // Deleted keys come back into the source, beside its other keys.
    assert_eq!(source.json(&["restore", url, "--span", "z/00100", "z0"])["txn_rows"], 50);
    assert_eq!(source.json(&["restore", url, "--prefix", "z/000"])["txn_rows"], 50);
    assert!(export(&source, "txn") == before[0]);
}

#[test]
fn an_interrupted_restore_is_shown_and_can_be_resumed_or_cancelled() {
    let (source, directory) = (Cluster::with_ranges(1, 4), TempDir::new().unwrap());
    let [url, other] = ["a", "b"].map(|name| directory.path().join(name).display().to_string());
    fill(&source, 2000);
    let older = source.json(&["backup", "create", &url])["timestamp"].to_string();
    let backup = source.json(&["backup", "create", &url]);
    let target = new_target(&source);
    let unfinished = || match target.json(&["status"])["unfinished_restore"].take() {
        Value::Null => Err("none is shown".to_owned()),
        restore => Ok(restore),
    };

    let mut running = slow_restore(&target, &url);
    assert_eq!(
        target.json(&["restore", "--cancel"])["cancelled"]["timestamp"],
        backup["timestamp"]
    );
    running.wait(LIMIT).fails(1, &["CW-BACKUP-SUPERSEDED"]);
    target.run(&["restore", &url]).fails(1, &["CW-BACKUP-NOT-EMPTY"]);
    target.run(&["txn", "delete", "--all"]).ok();

    slow_restore(&target, &url).kill9();
    assert_eq!(wait_until("status shows it", LIMIT, unfinished)["timestamp"], backup["timestamp"]);
    target.run(&["backup", "create", &other]).fails(1, &["unfinished restore"]);
    target.run(&["restore", &url, "--to", &older]).fails(1, &["CW-BACKUP-UNFINISHED"]);
    target.run(&["txn", "put", "m", "stray"]).ok();
    target.run(&["restore", &url]).fails(1, &["differ from the backup", "unfinished"]);
    target.run(&["txn", "delete", "m"]).ok();
    let restored = target.json(&["restore", &url]);
    assert_eq!((&restored["resumed"], &restored["written_bytes"]), (&json!(true), &json!(0)));
    assert!(export(&target, "txn") == export(&source, "txn"));
    assert!(unfinished().is_err());
}

#[test]
fn a_defective_backup_is_never_reported_as_restored() {
    let (source, directory) = (Cluster::with_ranges(1, 4), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    source.run(&["backup", "verify", url]).fails(1, &["holds no backup"]);
    source.run(&["restore", url]).fails(1, &["holds no backup"]);
    fill(&source, 20);
    let backup = source.json(&["backup", "create", url]);
    let (target, files) = (new_target(&source), data_files(directory.path()));
    let manifest = directory.path().join("chain/0000000001.json");
    let (rows, text) = (fs::read(&files[0]).unwrap(), fs::read_to_string(&manifest).unwrap());
    let mut flipped = rows.clone();
    flipped[rows.len() / 2] ^= 1;
    for (path, content, cause) in [
        (&files[0], None, "is missing"),
        (&files[0], Some(rows[1..].to_vec()), "truncated"),
        (&files[0], Some(fs::read(&files[1]).unwrap()), "is damaged"),
        (&files[0], Some(flipped), "SHA-256"),
        (&manifest, None, "is missing"),
        (&manifest, Some(text.replace("\"number\":1", "\"number\":2").into()), "checksum"),
        (&manifest, Some(text.replace("\"format\":1", "\"format\":6").into()), "newer"),
    ] {
        let original = fs::read(path).unwrap();
        content.map_or_else(|| fs::remove_file(path), |content| fs::write(path, content)).unwrap();
        let words = [path.file_name().unwrap().to_str().unwrap(), cause];
        target.run(&["backup", "verify", url]).fails(1, &words);
        target.run(&["restore", url]).fails(1, &words);
        fs::write(path, original).unwrap();
    }
    let too_early = ["restore", url, "--to", "2001-01-01T00:00:00Z"];
    target.run(&too_early).fails(1, &["does not cover 2001", backup["time"].as_str().unwrap()]);
    let restored = target.json(&["restore", url, "--to", backup["time"].as_str().unwrap()]);
    assert_eq!(restored["digest"], backup["digest"]);

    source.json(&["backup", "create", url, "--no-cursor"]);
    assert_eq!(source.json(&["backup", "prune", url, "--keep", "1"])["deleted"], json!([1]));
    assert!(files.iter().all(|file| !file.exists()));
    assert_eq!(source.json(&["backup", "verify", url])["ok"], true);
}

#[test]
fn of_two_concurrent_backups_the_slower_one_fails() {
    let (source, directory) = (Cluster::with_ranges(1, 4), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    fill(&source, 20);
    let mut slower = source.spawn(&["backup", "create", url, "--rate-limit", "5kB"]);
    let has_begun = || directory.path().join("data").metadata().map_err(|error| error.to_string());
    wait_until("the first backup begins", LIMIT, has_begun);
    slower.signal("STOP");
    let backup = listed(source.json(&["backup", "create", url]));
    slower.signal("CONT");
    slower.wait(LIMIT).fails(1, &["CW-BACKUP-CONCURRENT"]);
    let verified = source.json(&["backup", "verify", url]);
    assert_eq!(verified["backups"].as_array().unwrap().last(), Some(&backup));

    Load::new().block_on(async {
        let client = Client::connect_to(source.endpoints()).await.unwrap();
        client.unsafe_destroy_range(KeyRange::new("z/00019", "")).await.unwrap();
    });
    source.run(&["backup", "verify", url, "--against"]).fails(1, &["CW-BACKUP-DESTROYED"]);
}

#[test]
fn a_backup_ends_although_raw_keys_are_appended_faster_than_it_reads() {
    let (source, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let (mut load, endpoints) = (Load::new(), source.endpoints());
    load.spawn(async move |pulse| {
        let raw = Client::connect_to(endpoints).await.unwrap().raw();
        for number in (0_u64..).take_while(|_| pulse.goes_on()) {
            raw.put(format!("{number:010}"), "value").await.unwrap();
            pulse.beat();
        }
    });
    load.wait_for(10, LIMIT);
    // That allows 200 keys per second.
    let create = ["backup", "create", directory.path().to_str().unwrap(), "--rate-limit", "3kB"];
    assert!(source.json(&create)["raw_rows"].as_u64().unwrap() >= 10);
    load.finish();
}
