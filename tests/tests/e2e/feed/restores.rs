//! Consumers of one cluster meet another that was restored from its backup.

use cribwork_client::feed::Position;
use cribwork_client::{Client, ClientOptions};
use cribwork_tests::{Load, wait_until};
use cribwork_types::feed::DESTROYED_CODE;
use cribwork_types::{KeyRange, Timestamp};
use serde_json::Value;
use tempfile::TempDir;

use super::{LIMIT, Rig, fails_with, json_lines, wait_for_checkpoint};

impl Rig {
    /// Another cluster, with one node.
    fn beside(&self) -> Self {
        let (cluster, tasks) = (self.cluster.beside(1), Load::new());
        cluster.init(1).ok();
        cluster.wait_ready();
        let options = ClientOptions { timeout: LIMIT, ..ClientOptions::new(cluster.endpoints()) };
        let client = tasks.block_on(Client::connect_with_options(options)).unwrap();
        Self { client, tasks, cluster }
    }

    fn on_backup(&self, command: &[&str], directory: &TempDir, flags: &[&str]) -> Value {
        self.cluster.json(&[command, &[directory.path().to_str().unwrap()], flags].concat())
    }

    /// The `position` that a new feed prints first.
    fn position(&self) -> String {
        let mut follow = self.spawn_follow(&[]);
        wait_for_checkpoint(&mut follow, Timestamp(1));
        json_lines(&follow.stdout())[0]["position"].as_str().unwrap().to_owned()
    }

    /// The changes up to now, as `KEY=VALUE` or `KEY`.
    fn changes(&self, flags: &[&str]) -> Vec<String> {
        let until = self.now().to_string();
        let ended = self.spawn_follow(&[flags, &["--until", &until]].concat()).wait(LIMIT);
        let change = |line: &Value| {
            let value = line["value"].as_str().map(|it| format!("={it}")).unwrap_or_default();
            Some(format!("{}{value}", line["key"].as_str()?))
        };
        let lines = json_lines(ended.ok());
        // A restore keeps a record of itself under a key that is not text.
        lines.iter().filter_map(change).collect()
    }
}

#[test]
fn a_restored_cluster_refuses_the_consumers_of_its_source() {
    let (old, backup) = (Rig::start(1), TempDir::new().unwrap());
    old.put("a", "open");
    old.on_backup(&["backup", "create"], &backup, &[]);
    let oldest = old.put("a", "paid").commit_ts.to_string();
    let new = old.beside();
    let message = fails_with(new.spawn_follow(&["--after", &oldest]), DESTROYED_CODE);
    assert!(message.contains("before this cluster was created"), "{message}");

    // Before the restore, nothing tells these two from consumers of the new cluster.
    let newer = old.put("b", "lost").commit_ts.to_string();
    new.put("z", "later");
    new.commit([("z".into(), None)]);
    let mut running = [["--after", &newer], ["--cursor", "early"]].map(|it| new.spawn_follow(&it));
    running.iter_mut().for_each(|follow| wait_for_checkpoint(follow, new.now()));
    new.on_backup(&["restore"], &backup, &[]);
    for mut follow in running {
        follow.wait(LIMIT);
        let last = json_lines(&follow.stdout()).into_iter().rfind(|it| it["position"].is_string());
        fails_with(follow, DESTROYED_CODE);
        let last = last.unwrap()["checkpoint_str"].as_str().unwrap().to_owned();
        fails_with(new.spawn_follow(&["--after", &last]), DESTROYED_CODE);
    }
    // The old cluster still runs, so this position is later than the restore.
    let latest = old.position();
    for flags in [
        &["--after", &newer][..],
        &["--after", &latest],
        &["--after", &latest, "--cursor", "c", "--reset"],
        &["--cursor", "early"],
        &["--cursor", "unknown"],
        &["--cursor", "unknown", "--after", "0"],
    ] {
        fails_with(new.spawn_follow(flags), DESTROYED_CODE);
    }
    new.cluster.run(&["feed", "follow", "--after", &newer]).fails(1, &["snapshot", "start again"]);

    let (own, chain) = (new.position(), TempDir::new().unwrap());
    new.on_backup(&["backup", "create"], &chain, &[]);
    new.put("c", "new");
    assert_eq!(new.changes(&["--after", &own]), ["c=new"]);
    assert_eq!(new.changes(&["--after", &own, "--cursor", "unknown"]), ["c=new"]);
    assert_eq!(new.changes(&["--after", &own, "--cursor", "early", "--reset"]), ["c=new"]);
    assert_eq!(new.on_backup(&["backup", "create"], &chain, &[])["kind"], "increment");
}

#[test]
fn a_position_is_refused_unless_it_names_this_history() {
    let rig = Rig::start(1);
    let own = wait_until("a position has a history", LIMIT, || {
        let ended = rig.spawn_follow(&["--until", "now"]).wait(LIMIT);
        let last = json_lines(ended.ok()).pop().unwrap();
        let position = last["history_position"].as_str().unwrap().to_owned();
        if position.contains('.') { Ok(position) } else { Err(position) }
    });
    rig.put("a", "new");
    let (shared, history) = own.split_once('.').unwrap();
    // This feed ends before any node has responded.
    let (ts, _) = shared.split_once('@').unwrap();
    let ended = rig.spawn_follow(&["--after", ts, "--until", ts]).wait(LIMIT);
    assert_eq!(json_lines(ended.ok())[0]["history_position"], own.as_str());
    // A clone has the same cluster id and similar timestamps.
    let of_clone = format!("{shared}.{}", history.parse::<u64>().unwrap() ^ 1);
    for cursor in [&[][..], &["--cursor", "c"]] {
        fails_with(
            rig.spawn_follow(&[&["--after", &of_clone][..], cursor].concat()),
            DESTROYED_CODE,
        );
        assert_eq!(rig.changes(&[&["--after", &own][..], cursor].concat()), ["a=new"]);
    }
}

#[test]
fn a_tenants_restore_leaves_other_feeds_and_the_backup_chain_alone() {
    let (source, backup, chain) = (Rig::start(1), TempDir::new().unwrap(), TempDir::new().unwrap());
    source.put("a/1", "tenant");
    source.on_backup(&["backup", "create"], &backup, &[]);
    let target = source.beside();
    target.on_backup(&["backup", "create"], &chain, &[]);
    let (start, position) = (target.now(), target.position());
    let mut open = target.follow(&[KeyRange::new("b", "c")], Position::at(start));
    target.changes(&["--cursor", "b", "--prefix", "b", "--after", &position]);

    target.on_backup(&["restore"], &backup, &["--prefix", "a/"]);
    let change = target.put("b/1", "other");
    assert_eq!(target.read(&mut open, target.now()), [change]);
    assert_eq!(target.changes(&["--cursor", "b"]), ["b/1=other"]);
    assert_eq!(target.changes(&["--after", &position]), ["a/1=tenant", "b/1=other"]);
    fails_with(target.spawn_follow(&["--after", &start.to_string()]), DESTROYED_CODE);
    assert_eq!(target.on_backup(&["backup", "create"], &chain, &[])["kind"], "increment");
}

#[test]
fn a_restore_into_the_backups_own_cluster_is_ordinary_changes() {
    let (rig, backup) = (Rig::start(1), TempDir::new().unwrap());
    rig.put("a", "saved");
    rig.on_backup(&["backup", "create"], &backup, &[]);
    let start = rig.put("a", "spoilt").commit_ts.to_string();
    rig.changes(&["--cursor", "c", "--after", &start]);
    rig.commit([("a".into(), None)]);
    rig.on_backup(&["restore"], &backup, &["--prefix", "a"]);
    for flags in [["--after", &start], ["--cursor", "c"]] {
        assert_eq!(rig.changes(&flags), ["a", "a=saved"]);
    }
}
