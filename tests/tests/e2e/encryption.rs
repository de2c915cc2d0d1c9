//! Encryption at rest: what the files of a node show, and how an operator turns it on, changes keys and turns it off.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_client::OneShot;
use cribwork_tests::{Cluster, Load, Node, http_get, run, wait_until};
use serde_json::Value;

use crate::damage::{read_all, write_all};
use crate::stores::directories;

const LIMIT: Duration = Duration::from_secs(90);
/// The encoding of a key has a further byte after every eight.
const KEY_MARK: &str = "KeyMark7";
const VALUE_MARK: &str = "ValMark9";
const ENCRYPTION: &str = "CW-ENGINE-ENCRYPTION";

/// A command that prints the key with this number.
fn key(number: u32) -> String {
    format!("printf %064d {number}")
}

/// The setting of a node that encrypts with that key.
pub(crate) fn with_key(number: u32) -> String {
    format!("encryption.key-command = '{}'\n", key(number))
}

/// All files in `directory` and below, except those that vanish meanwhile.
pub(crate) fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        match path.is_dir() {
            true => found.extend(contents(&path)),
            false => found.extend(fs::read(&path).ok().map(|content| (path, content))),
        }
    }
    found
}

/// The files that show `mark`, as text or in hexadecimal.
fn files_with(directory: &Path, mark: &str) -> Vec<PathBuf> {
    let hex: String = mark.bytes().map(|byte| format!("{byte:02x}")).collect();
    let shows = |content: &[u8]| {
        let text = String::from_utf8_lossy(content);
        [mark, &hex, &hex.to_uppercase()].iter().any(|it| text.contains(it))
    };
    let all = contents(directory).into_iter();
    all.filter(|(_, content)| shows(content)).map(|(path, _)| path).collect()
}

/// A marked value that does not compress.
fn value(bytes: usize) -> Vec<u8> {
    let mut state = bytes as u64;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    });
    VALUE_MARK.bytes().chain(noise).take(bytes).collect()
}

fn write_marks(cluster: &mut Cluster) {
    for (number, bytes) in [20, 2000].into_iter().chain([900_000; 4]).enumerate() {
        let key = |protocol: &str| format!("{KEY_MARK}/{protocol}/{number}");
        crate::etcd::put(cluster, key("etcd"), value(bytes));
        Load::new().block_on(async {
            let client = crate::crash::connect(cluster.endpoints()).await;
            client.raw().put(key("raw"), value(bytes)).await.unwrap();
            let transaction = client.begin().await.unwrap();
            transaction.put(key("txn"), value(bytes)).unwrap();
            transaction.commit().await.unwrap();
            client
                .apply(&OneShot::new().put(key("one-shot"), value(bytes)))
                .await
                .unwrap()
                .unwrap();
        });
    }
}

/// Uses a cluster whose nodes have `settings`, and returns for each node the files that show a key, and a value.
fn marked_files(settings: &str) -> Vec<[Vec<PathBuf>; 2]> {
    let settings = format!("{settings}{}", crate::etcd::DEFAULT_PORT);
    let mut cluster = Cluster::configured(3, &settings).initialised(1);
    for node in cluster.nodes() {
        let audit_log = node.flags().data.join("audit.log");
        node.reconfigure(&format!("{settings}security.audit-log = '{}'", audit_log.display()));
    }
    cluster.wait_ready();
    cluster.run(&["config", "set", "slow_request", "1ms"]).ok();
    cluster.run(&["config", "set", "replication_factor", "1"]).ok();
    let start = cluster.json(&["timestamp"])["timestamp"].to_string();
    write_marks(&mut cluster);
    cluster.run(&["split", &format!("{KEY_MARK}/txn")]).ok();
    let feed = cluster.spawn(&["feed", "follow", "--after", &start]);
    wait_until("the feed has the keys", LIMIT, || match feed.stdout().contains(KEY_MARK) {
        true => Ok(()),
        false => Err(feed.stderr()),
    });
    // The other stores get their replicas from snapshots.
    wait_for_replicas(&cluster, 1);
    cluster.run(&["config", "set", "replication_factor", "3"]).ok();
    wait_for_replicas(&cluster, 3);
    drop(feed);
    for node in cluster.nodes() {
        for page in ["events", "ranges", "txns", "heatmap"] {
            assert_eq!(http_get(&node.flags().http, &format!("/api/v1/{page}")).unwrap().0, 200);
        }
    }
    let search = |data: &PathBuf| [KEY_MARK, VALUE_MARK].map(|mark| files_with(data, mark));
    let mut found: Vec<_> = directories(&mut cluster).iter().map(search).collect();
    // A node that stops writes table files and the console's history.
    for node in cluster.nodes() {
        node.stop("TERM").ok();
        found.push(search(&node.flags().data));
    }
    found
}

fn wait_for_replicas(cluster: &Cluster, count: usize) {
    wait_until("every range has its replicas", LIMIT, || {
        let ranges = cluster.json(&["ranges"]);
        let voters = |range: &Value| {
            let replicas = range["replicas"].as_array().unwrap();
            replicas.len() == count && replicas.iter().all(|it| it["role"] == "voter")
        };
        if ranges.as_array().unwrap().iter().all(voters) { Ok(()) } else { Err(ranges.to_string()) }
    });
}

#[test]
fn no_file_of_an_encrypted_node_shows_a_key_or_a_value() {
    let found: Vec<PathBuf> = marked_files(&with_key(1)).into_iter().flatten().flatten().collect();
    assert_eq!(found, [""; 0].map(PathBuf::from));
}

#[test]
fn the_files_of_every_plain_node_show_keys_and_values() {
    let found = marked_files("");
    assert!(found.iter().flatten().all(|files| !files.is_empty()), "{found:?}");
}

/// Waits until `is_done` accepts what `nodes` says of each store's encryption, and returns that.
fn wait_for_stores(cluster: &Cluster, is_done: impl Fn(&Value) -> bool) -> Vec<Value> {
    wait_until("the stores have rewritten their files", LIMIT, || {
        let nodes = cluster.json(&["nodes"]);
        let all = nodes.as_array().unwrap();
        match all.iter().all(|node| node["encrypted"].is_boolean() && is_done(&node["encryption"]))
        {
            true => Ok(all.iter().map(|node| node["encryption"].clone()).collect()),
            false => Err(nodes.to_string()),
        }
    })
}

/// Gives the node `settings`, and kills it before it can have rewritten its files.
pub(crate) fn reconfigure_and_kill(node: &mut Node, settings: &str) {
    node.reconfigure(settings);
    node.kill9();
    node.restart();
}

#[test]
fn a_running_cluster_turns_encryption_on_changes_its_keys_and_turns_it_off() {
    let (mut cluster, load) = (Cluster::with_ranges(3, 2), Load::new());
    load.block_on(write_all(&cluster, 1));
    cluster.run(&["rotate-key"]).fails(1, &["no store encrypts its files"]);
    reconfigure_and_kill(cluster.node(0), &with_key(1));
    wait_until("health warns", LIMIT, || match cluster.run(&["health"]).stdout {
        said if said.contains("encryption at rest is off on stores 2, 3") => Ok(()),
        said => Err(said),
    });
    (1..3).for_each(|number| reconfigure_and_kill(cluster.node(number), &with_key(1)));
    cluster.wait_ready();
    let is_settled = |it: &Value| it["rewriting"] == false;
    let first = wait_for_stores(&cluster, is_settled);
    assert!(directories(&mut cluster).iter().all(|data| files_with(data, "damage/").is_empty()));
    let table = cluster.run(&["nodes"]).ok().to_owned();
    assert!(table.contains(first[0]["master_key"].as_str().unwrap()), "{table}");
    let (_, metrics) = http_get(&cluster.node(0).flags().http, "/metrics").unwrap();
    assert!(metrics.contains("cribwork_encryption_plain_bytes 0\n"), "{metrics}");

    let changed = format!("{}encryption.old-key-command = '{}'", with_key(2), key(1));
    cluster.nodes().iter_mut().for_each(|node| node.reconfigure(&changed));
    cluster.wait_ready();
    let rotated = cluster.json(&["rotate-key"]);
    assert!(rotated[2]["retired_bytes"].as_u64() > Some(1 << 20), "{rotated}");
    cluster.node(0).kill9();
    cluster.node(0).restart();
    load.block_on(write_all(&cluster, 2));
    let second = wait_for_stores(&cluster, is_settled);
    assert!(["master_key", "data_key"].iter().all(|field| first[0][field] != second[0][field]));

    let decrypting = format!("{}encryption.decrypt-store = true", with_key(2));
    cluster.nodes().iter_mut().for_each(|node| reconfigure_and_kill(node, &decrypting));
    wait_for_stores(&cluster, Value::is_null);
    cluster.nodes().iter_mut().for_each(|node| node.reconfigure(""));
    wait_until("all rows are there", LIMIT, || load.block_on(read_all(&cluster, 2)));
}

#[test]
fn a_mistake_with_the_key_ends_the_start_and_changes_no_file() {
    let mut cluster = Cluster::configured(1, &with_key(1)).initialised(1);
    cluster.run(&["kv", "put", "key", "value"]).ok();
    let node = cluster.node(0);
    node.stop("TERM").ok();
    assert!(!node.log().contains(&key(1)), "the log shows the command");
    node.rebuild_damaged();
    let data = node.flags().data.clone();
    fs::write(data.join("DAMAGED"), "a marker would have the store set aside unread").unwrap();
    let (before, short) = (contents(&data), data.with_extension("key"));
    fs::write(&short, "0123\r\n").unwrap();
    for (settings, cause) in [
        (String::new(), "and no key is given"),
        (with_key(2), "is encrypted with the master key"),
        (
            format!("encryption.key-file = '{}'", short.display()),
            "4 hexadecimal digits instead of 64",
        ),
        (format!("encryption.key-file = '{}x'", short.display()), "No such file"),
        (
            "encryption.key-command = 'echo sealed >&2; exit 2'".to_owned(),
            "(exit status: 2): sealed",
        ),
        (
            "[encryption]\nkey-command = 'sleep 600'\nkey-timeout = '1s'".to_owned(),
            "no result after 1s",
        ),
        (format!("{}encryption.old-key-command = 'false'", with_key(2)), "needs the old key"),
    ] {
        fs::write(data.with_extension("toml"), &settings).unwrap();
        let refused = node.flags().start().wait(LIMIT);
        let said = refused.stderr.rsplit("starting cribwork").next().unwrap();
        assert!(
            refused.code == Some(1) && said.contains(cause) && said.contains(ENCRYPTION),
            "{said}"
        );
        assert!(contents(&data) == before, "{settings} has changed a file");
    }
    let refuses = |flags: &[&str], cause| {
        let start = ["start", "--data-dir", data.to_str().unwrap()];
        let ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
        let refused = run(&[&start[..], &ports, flags].concat(), LIMIT);
        assert!(refused.code != Some(0) && refused.stderr.contains(cause), "{refused:?}");
    };
    refuses(&["--encryption-key-command", ""], "the output of the key command is empty");
    let link = data.with_extension("link");
    std::os::unix::fs::symlink(data.join("FORMAT"), &link).unwrap();
    refuses(&["--encryption-key-file", link.to_str().unwrap()], "must not lie in the data");
    fs::rename(data.join("db/KEYS"), &short).unwrap();
    refuses(&[], "is encrypted, and no key is given");
    fs::rename(&short, data.join("db/KEYS")).unwrap();
    let show =
        |more: &[&str]| run(&[&["store", "show", data.to_str().unwrap()], more].concat(), LIMIT);
    show(&[]).fails(1, &[ENCRYPTION]);
    show(&["--encryption-key-command", &key(2), "--encryption-key-command", &key(1)]).ok();

    fs::remove_file(data.join("DAMAGED")).unwrap();
    let recover =
        ["store", "recover", data.to_str().unwrap(), "--yes", "--encryption-key-command", &key(1)];
    run(&recover, LIMIT).ok();
    // An old key that is not needed is not read.
    fs::write(
        data.with_extension("toml"),
        format!("{}encryption.old-key-command = 'false'", with_key(1)),
    )
    .unwrap();
    node.restart();
    cluster.wait_ready();
    assert_eq!(cluster.run(&["kv", "get", "key"]).ok(), "value\n");
}
