//! Increments, `backup follow`, and restores to any time.

use std::fs;

use cribwork_client::{Client, KeyRange};
use cribwork_tests::{Cluster, Load, Process, copy_directory, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{LIMIT, export, fill, listed, new_target};

fn with_client<T>(cluster: &Cluster, work: impl AsyncFnOnce(&Client) -> T) -> T {
    Load::new()
        .block_on(async { work(&Client::connect_to(cluster.endpoints()).await.unwrap()).await })
}

/// A new timestamp, and the transactional keys at it. No client may be writing.
fn mark(cluster: &Cluster) -> (u64, String) {
    let ts = with_client(cluster, async |client| client.timestamp().await.unwrap());
    (ts.get(), export(cluster, "txn"))
}

/// The names and positions of all cursors.
fn cursors(cluster: &Cluster) -> Vec<Value> {
    let cursors = with_client(cluster, async |client| client.cursors().await.unwrap());
    cursors.iter().map(|it| json!([it.name, it.position.ts.get()])).collect()
}

fn cursor_of(backup: &Value) -> Value {
    json!([backup["cursor"], backup["timestamp"]])
}

/// Restores each marked time into an empty cluster, compares it, and empties the cluster again.
fn check_restores(target: &Cluster, url: &str, marks: &[(u64, String)]) {
    for (ts, expected) in marks {
        assert_eq!(target.json(&["restore", url, "--to", &ts.to_string()])["timestamp"], *ts);
        assert!(export(target, "txn") == *expected, "at {ts}");
        target.run(&["txn", "delete", "--all"]).ok();
        target.run(&["kv", "delete", "--all"]).ok();
    }
}

/// Checks that `verify` and `restore` both fail with `words`. `verify` still prints the undamaged backups.
fn check_refused(target: &Cluster, url: &str, words: &[&str]) {
    let verified = target.run(&["backup", "verify", url]);
    assert_eq!(verified.code, Some(1), "{verified:?}");
    assert!(words.iter().all(|word| verified.stderr.contains(word)), "{verified:?}");
    target.run(&["restore", url]).fails(1, words);
}

/// Waits until `follow` has printed a backup that ends at or after `ts`.
fn wait_for_backup(follow: &Process, ts: u64) -> Value {
    wait_until("a backup covers the time", LIMIT, || {
        let output = follow.stdout();
        let mut backups = output.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok());
        backups.find(|it| it["timestamp"].as_u64() >= Some(ts)).ok_or_else(|| follow.stderr())
    })
}

#[test]
fn increments_restore_to_any_time() {
    let (source, directory) = (Cluster::with_ranges(1, 4), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    fill(&source, 20);
    source.run(&["kv", "put", "raw", "old"]).ok();
    let created = source.run(&["backup", "create", url, "--max-lag", "2h", "--output", "json"]);
    assert!(
        created.stderr.contains("garbage collection") && created.stderr.contains("2h"),
        "{created:?}"
    );
    let mut marks = vec![mark(&source)];
    for change in
        [&["put", "0/00000", "1"][..], &["delete", "--prefix", "z/0001"], &["put", "z/00011", ""]]
    {
        source.run(&[&["txn"], change].concat()).ok();
        marks.push(mark(&source));
    }
    source.run(&["kv", "put", "raw", "new"]).ok();
    let increment = source.json(&["backup", "create", url]);
    assert_eq!((&increment["kind"], &increment["txn_rows"]), (&json!("increment"), &json!(7)));
    assert_eq!(increment["from"], created.json()["timestamp"]);
    assert_eq!(cursors(&source), [cursor_of(&increment)]);
    assert_eq!(source.json(&["backup", "verify", url, "--against"])["compared"], true);

    let (target, within) = (new_target(&source), marks[2].0.to_string());
    source.run(&["backup", "verify", url, "--at", &within, "--against"]).ok();
    let restored = target.run(&["restore", url, "--to", &within, "--prefix", "raw"]);
    assert!(restored.stderr.contains("they are those of backup 1"), "{restored:?}");
    assert!(export(&target, "kv").contains("old"));
    target.run(&["kv", "delete", "raw"]).ok();
    target
        .run(&["restore", url, "--prefix", "raw", "--to", increment["time"].as_str().unwrap()])
        .ok();
    assert!(export(&target, "kv").contains("new"));
    target.run(&["kv", "delete", "raw"]).ok();

    // The time before a forced full backup stays covered.
    source.run(&["txn", "put", "m", "1"]).ok();
    marks.push(mark(&source));
    let full = source.json(&["backup", "create", url, "--full"]);
    assert_eq!(
        (&full["kind"], &full["number"], &full["gap"]),
        (&json!("full"), &json!(4), &Value::Null)
    );
    check_restores(&target, url, &marks);
    let late = mark(&source).0.to_string();
    let covered = format!("it covers {} (", created.json()["timestamp"]);
    target.run(&["restore", url, "--to", &late]).fails(1, &["CW-BACKUP-NOT-COVERED", &covered]);
    let no_room = ["restore", url, "--to", &within, "--temp-dir", "/no/such/directory"];
    target.run(&no_room).fails(1, &["CW-BACKUP-TEMP-DIR", "/no/such/directory"]);

    source.json(&["backup", "create", url]);
    assert_eq!(source.json(&["backup", "prune", url, "--keep", "1"])["kept"], json!([4, 5]));
    assert_eq!(source.json(&["backup", "create", url, "--no-cursor"])["cursor"], Value::Null);
    assert_eq!(cursors(&source), [] as [Value; 0]);
}

#[test]
fn lost_history_causes_a_full_backup_and_a_visible_gap() {
    let (source, directory) = (Cluster::with_ranges(1, 2), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    fill(&source, 20);
    let mut last = source.json(&["backup", "create", url]);
    for cause in ["has been deleted", "were destroyed"] {
        let lost = mark(&source).0;
        with_client(&source, async |client| match cause {
            "were destroyed" => {
                client.unsafe_destroy_range(KeyRange::new("z/00019", "")).await.unwrap()
            }
            _ => assert!(client.delete_cursor(last["cursor"].as_str().unwrap()).await.unwrap()),
        });
        let created = source.run(&["backup", "create", url, "--output", "json"]);
        assert!(
            created.stderr.contains(cause) && created.stderr.contains("cannot be restored"),
            "{created:?}"
        );
        assert_eq!(created.json()["gap"]["first"], last["timestamp"].as_u64().unwrap() + 1);
        last = listed(created.json());
        assert_eq!(source.json(&["backup", "list", url]).as_array().unwrap().last(), Some(&last));
        source.run(&["restore", url, "--to", &lost.to_string()]).fails(1, &["does not cover"]);
        assert_eq!(cursors(&source), [cursor_of(&last)]);
    }
    assert_eq!(source.run(&["backup", "list", url]).ok().matches("not restorable").count(), 2);
    assert_eq!(source.json(&["backup", "create", url])["kind"], "increment");
}

#[test]
fn the_chain_of_a_deleted_keyspace_takes_one_more_backup() {
    let (source, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    let in_shop = |words: &[&str]| source.run(&[words, &["--keyspace", "shop"]].concat());
    source.run(&["keyspace", "create", "shop"]).ok();
    in_shop(&["backup", "create", url]).ok();
    in_shop(&["txn", "put", "order", "today"]).ok();
    let before = source.json(&["timestamp"])["timestamp"].to_string();
    source.run(&["keyspace", "delete", "shop", "--yes"]).ok();
    in_shop(&["backup", "create", url]).ok();
    in_shop(&["backup", "create", url]).fails(1, &["CW-KEYSPACE-NOT-FOUND"]);
    in_shop(&["restore", url, "--to", &before]).ok();
    assert_eq!(in_shop(&["txn", "get", "order"]).ok().trim(), "today");
}

#[test]
fn a_full_backup_fails_if_keys_are_destroyed_during_its_scan() {
    let (source, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    fill(&source, 20);
    let mut slow = source.spawn(&["backup", "create", url, "--rate-limit", "5kB"]);
    let has_begun = || directory.path().join("data").metadata().map_err(|error| error.to_string());
    wait_until("the backup begins", LIMIT, has_begun);
    slow.signal("STOP");
    with_client(&source, async |it| it.unsafe_destroy_range(KeyRange::new("z", "")).await.unwrap());
    slow.signal("CONT");
    slow.wait(LIMIT).fails(1, &["CW-BACKUP-DESTROYED"]);
    assert_eq!((source.json(&["backup", "list", url]), cursors(&source)), (json!([]), vec![]));
}

#[test]
fn follow_survives_kills_and_stops_with_a_last_increment() {
    let (mut source, directory) = (Cluster::with_ranges(3, 4), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    let start = |source: &Cluster, interval| {
        source.spawn(&["backup", "follow", url, "--interval", interval, "--output", "json"])
    };
    let mut marks = Vec::new();
    let mut change = |source: &Cluster| {
        let before = mark(source).0;
        source
            .run(&[
                "txn",
                "put",
                &format!("k{}", marks.len() % 3),
                &before.to_string(),
                "--timeout",
                "60s",
            ])
            .ok();
        marks.push(mark(source));
        before
    };
    let mut follow = start(&source, "100ms");
    assert_eq!(wait_for_backup(&follow, 0)["kind"], "full");
    for node in 0..2 {
        source.node(node).kill9();
        wait_for_backup(&follow, change(&source));
        source.node(node).restart();
        source.wait_ready();
    }
    // Another writer extends the chain in between.
    assert_eq!(source.json(&["backup", "create", url])["has_raw"], true);
    wait_for_backup(&follow, change(&source));
    follow.kill9();
    change(&source);

    let mut follow = start(&source, "1h");
    wait_until("follow is running", LIMIT, || match follow.stderr() {
        text if text.contains("until stopped") => Ok(()),
        text => Err(text),
    });
    change(&source);
    follow.signal("TERM");
    follow.wait(LIMIT).ok();
    let backups = source.json(&["backup", "list", url]);
    let backups = backups.as_array().unwrap();
    assert!(backups[1..].iter().all(|it| it["kind"] == "increment"), "{backups:?}");
    assert_eq!(cursors(&source), [cursor_of(backups.last().unwrap())]);
    check_restores(&new_target(&source), url, &marks);
}

#[test]
fn a_defective_increment_is_never_reported_as_restored() {
    let (source, directory) = (Cluster::with_ranges(1, 2), TempDir::new().unwrap());
    let [location, copy] = ["a", "b"].map(|name| directory.path().join(name));
    let [url, copy_url] = [&location, &copy].map(|path| path.to_str().unwrap());
    source.json(&["backup", "create", url]);
    copy_directory(&location, &copy);
    let mut last = Value::Null;
    for value in ["1", "2"] {
        source.run(&["txn", "put", "k", value]).ok();
        last = source.json(&["backup", "create", url]);
    }
    // The copy of the chain gets a cursor of its own.
    let forked = source.json(&["backup", "create", copy_url]);
    assert_eq!(forked["kind"], "increment");
    assert!([&last, &forked].iter().all(|it| cursors(&source).contains(&cursor_of(it))));

    let [second, third] = [2, 3].map(|number| format!("chain/000000000{number}.json"));
    let file_of = |manifest: &str| {
        let manifest: Value =
            serde_json::from_slice(&fs::read(location.join(manifest)).unwrap()).unwrap();
        manifest["increment"]["files"][0]["name"].as_str().unwrap().to_owned()
    };
    let (file, target) = (file_of(&second), new_target(&source));
    fs::remove_file(location.join("chain/0000000002.sha256")).unwrap();
    for (name, replacement, cause) in [
        (&file, None, "is missing"),
        (&file, Some(location.join(file_of(&third))), "is damaged"),
        (&second, None, "is missing"),
        (&second, Some(location.join(&third)), "manifest of backup 3"),
    ] {
        let (path, original) = (location.join(name), fs::read(location.join(name)).unwrap());
        replacement
            .map_or_else(|| fs::remove_file(&path), |it| fs::copy(it, &path).map(drop))
            .unwrap();
        check_refused(&target, url, &[name, cause]);
        fs::write(path, original).unwrap();
    }
    copy_directory(&copy.join("data"), &location.join("data"));
    fs::copy(copy.join(&second), location.join(&second)).unwrap();
    check_refused(&target, url, &[&second, "another chain"]);
    assert_eq!(export(&target, "txn"), "");

    let repaired = source.run(&["backup", "create", url, "--output", "json"]);
    assert!(
        repaired.stderr.contains("full backup because the backup before it is unusable"),
        "{repaired:?}"
    );
    assert_eq!(target.json(&["restore", url])["digest"], repaired.json()["digest"]);
}

#[test]
fn a_killed_restore_resumes_only_to_the_same_time() {
    let (source, directory) = (Cluster::with_ranges(1, 4), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    source.json(&["backup", "create", url]);
    fill(&source, 2000);
    source.json(&["backup", "create", url]);
    let (earlier, target) = (mark(&source).0.to_string(), new_target(&source));
    source.run(&["txn", "delete", "--prefix", "0/000"]).ok();
    source.json(&["backup", "create", url]);
    super::slow_restore(&target, url).kill9();
    target.run(&["restore", url, "--to", &earlier]).fails(1, &["CW-BACKUP-UNFINISHED"]);
    assert_eq!(target.json(&["restore", url])["resumed"], true);
    assert!(export(&target, "txn") == export(&source, "txn"));
}

#[test]
fn an_expired_cursor_causes_a_full_backup() {
    let (source, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    source.json(&["backup", "create", url, "--max-lag", "1s"]);
    source.run(&["config", "set", "gc_life_time", "1s"]).ok();
    wait_until("the cursor expires", LIMIT, || match source.json(&["feed", "cursors"]) {
        listed if listed[0]["state"] == "expired" => Ok(()),
        listed => Err(listed.to_string()),
    });
    let created = source.run(&["backup", "create", url, "--output", "json"]);
    assert!(created.stderr.contains("cursor has expired"), "{created:?}");
    assert!(created.json()["gap"].is_object(), "{created:?}");
    assert_eq!(cursors(&source), [cursor_of(&created.json())]);
}

#[test]
fn an_idle_follow_moves_its_cursor_and_takes_full_backups_without_a_gap() {
    let (source, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let url = directory.path().to_str().unwrap();
    fill(&source, 4);
    let mut follow =
        source.spawn(&["backup", "follow", url, "--max-lag", "4s", "--full-every", "2s"]);
    wait_until("a second full backup", LIMIT, || match follow.stdout() {
        lines if lines.matches(": full").count() >= 2 => Ok(()),
        lines => Err(lines),
    });
    follow.signal("INT");
    follow.wait(LIMIT).ok();
    let listed = source.run(&["backup", "list", url]);
    assert_eq!(listed.ok().matches("restorable:").count(), 1, "{listed:?}");
    assert_ne!(source.json(&["backup", "prune", url, "--keep", "1"])["deleted"], json!([]));
    assert_eq!(source.json(&["backup", "verify", url, "--against"])["compared"], true);
}
