//! What a backup holds of a cluster with rights, and whom its restore admits.

use serde_json::{Value, json};

use super::passwords::{INVALID_TOKEN, add_bob, logged_in, stranger};
use super::{Client, PORTS, enforcing, get, put};
use crate::rights::calls::DENIED;
use crate::rights::{FOREIGN, MARKER, Tenants, node_settings, words};

/// What a backup needs at least.
const READS_KEYS: [&str; 3] = ["hold", "read --space raw --prefix=", "read --space txn --prefix="];

fn path(t: &Tenants, name: &str) -> String {
    t.rig.data.path().join(name).to_str().unwrap().to_owned()
}

fn json_as(t: &Tenants, user: &str, command: &str) -> Value {
    t.rig.run(user, &words(&format!("{command} --output json"))).json()
}

fn kinds(omitted: &Value) -> Vec<&str> {
    omitted.as_array().unwrap().iter().map(|it| it["kind"].as_str().unwrap()).collect()
}

/// Replaces the cluster by an empty one, whose flags demand the TLS level `level`.
fn lose_cluster(t: &mut Tenants, nodes: usize, level: &str) {
    t.rig.replace_nodes(nodes, level, &node_settings(nodes, PORTS));
    t.rig.run("root", &["init"]).ok();
    t.rig.wait_ready();
    t.root = t.connect("root");
}

#[test]
fn a_restore_admits_exactly_those_whom_the_source_admitted() {
    let mut t = enforcing(1, &["admin"]);
    t.create(&["writer"]);
    t.create_with("former", &["read --space txn --prefix="]);
    add_bob(&Client::new(&t, "root"));
    let bob = logged_in(&t, "bob", "first");
    bob.must(put("a/k", "saved"));
    let token = bob.token.unwrap();
    t.change(&format!("txn apply put a/k 1 put {FOREIGN} {MARKER}"));
    for command in
        ["cert revoke former", "user quota writer --rate 900", "config set gc_life_time 2h"]
    {
        t.change(command);
    }
    let (url, key) = (path(&t, "backup"), path(&t, "key"));
    let recipient = json_as(&t, "root", &format!("backup keygen {key}"))["recipient"].take();
    let created = json_as(
        &t,
        "root",
        &format!("backup create {url} --recipient {}", recipient.as_str().unwrap()),
    );
    assert_eq!((&created["omitted"], &created["has_security"]), (&json!([]), &json!(true)));
    let policy =
        |t: &Tenants| ["user list", "role list", "config get"].map(|it| json_as(t, "root", it));
    let before = policy(&t);

    lose_cluster(&mut t, 3, "accept");
    let (empty, restore) = (policy(&t), format!("restore {url} --identity {key}"));
    t.rig.run_plaintext(&words(&restore)).fails(1, &["CW-BACKUP-SECURITY", "auth", "certificate"]);
    t.rig
        .run("writer", &words(&restore))
        .fails(1, &["CW-BACKUP-SECURITY", "would lack the right admin"]);
    t.rig.run("admin", &words(&restore)).fails(1, &["CW-BACKUP-SECURITY", "may not write all"]);
    t.rig.run("former", &words(&restore)).fails(1, &["CW-BACKUP-SECURITY", "revokes"]);
    t.rig
        .run("root", &words(&format!("{restore} --prefix a/")))
        .fails(1, &["CW-BACKUP-SECURITY", "auth on"]);
    let planned = json_as(&t, "root", &format!("{restore} --dry-run"));
    assert_eq!(
        (policy(&t), t.rig.run("root", &["txn", "scan", "--output", "json"]).json()),
        (empty, json!([]))
    );

    let restored = json_as(&t, "root", &restore);
    for field in ["txn_rows", "security", "settings", "omitted"] {
        assert_eq!(planned[field], restored[field], "{field}");
    }
    assert_eq!(
        restored["security"],
        json!({"backup": 1, "users": 4, "roles": 4, "passwords": 1, "revocations": 1})
    );
    assert_eq!(policy(&t), before);
    for node in 0..3 {
        assert_eq!(t.rig.run_at(node, "writer", &["txn", "get", "a/k"]).ok().trim(), "1");
        t.rig.run_at(node, "writer", &["txn", "get", FOREIGN]).fails(1, &[DENIED]);
        t.rig.run_at(node, "former", &["txn", "get", FOREIGN]).fails(1, &["revoked"]);
    }
    t.rig.run_plaintext(&["txn", "get", "a/k"]).fails(1, &["CW-TLS-REQUIRED"]);
    assert_eq!(logged_in(&t, "bob", "first").must(get("a/k", "")).kvs[0].value, "saved");
    stranger(&t, 0).with_token(&token).assert_refused(get("a/k", ""), INVALID_TOKEN);
    t.assert_nothing_leaked();
}

#[test]
fn a_backup_with_too_few_rights_says_what_it_lacks() {
    let mut t = enforcing(1, &[]);
    t.create_with("job", &READS_KEYS);
    Client::new(&t, "root").must(put("k", "v"));
    t.change("txn put a/k 1");
    let (url, all) = (path(&t, "backup"), ["namespace", "security", "setting"]);
    let created = t.rig.run("job", &["backup", "create", &url]);
    assert!(created.ok().contains("without etcd namespaces"), "{created:?}");
    assert!(created.stderr.contains("lacks the right read on 1 of them"), "{created:?}");
    assert_eq!(t.metric("cribwork_auth_refused_calls_total"), 0.0);
    assert_eq!(kinds(&json_as(&t, "job", &format!("backup list {url}"))[0]["omitted"]), all);
    let verify = format!("backup verify {url} --against");
    assert!(t.rig.run("job", &words(&verify)).ok().contains("apart from what is left out"));
    let verified = json_as(&t, "root", &verify);
    assert_eq!(
        (kinds(&verified["omitted"]), &verified["not_compared"][0]["name"]),
        (all.into(), &json!("default"))
    );

    let whole = path(&t, "whole");
    t.change("role grant job read --space etcd --prefix=");
    t.change("role grant job admin");
    assert_eq!(json_as(&t, "job", &format!("backup create {whole}"))["omitted"], json!([]));
    assert_eq!(
        json_as(&t, "job", &format!("backup verify {whole} --against"))["not_compared"],
        json!([])
    );

    lose_cluster(&mut t, 1, "required");
    t.rig
        .run("root", &["restore", &url])
        .fails(1, &["CW-BACKUP-SECURITY", "auth on", "lacks the right admin"]);
    t.create_with("operator", &["write --space raw --prefix=", "write --space txn --prefix="]);
    t.change("config set auth on");
    t.rig
        .run("operator", &["restore", &whole])
        .fails(1, &["CW-BACKUP-SECURITY", "lacks the right admin"]);
    t.rig
        .run("root", &["restore", &whole])
        .fails(1, &["the user \"operator\"", "--security replace"]);
    assert_eq!(kinds(&json_as(&t, "operator", &format!("restore {url}"))["omitted"]), all);
    let unmatched = t.rig.run("operator", &["restore", &url, "--prefix", "typo/"]);
    assert!(
        unmatched.code == Some(0) && unmatched.stderr.contains("has no key in"),
        "{unmatched:?}"
    );
}

#[test]
fn a_revocation_survives_later_backups_that_lack_it() {
    let mut t = enforcing(1, &["reader"]);
    t.create_with("job", &READS_KEYS);
    let create = format!("backup create {}", path(&t, "backup"));
    for command in ["txn put a/k 1", &create, "cert revoke reader", &create] {
        t.change(command);
    }
    t.rig.run("job", &words(&create)).ok();
    lose_cluster(&mut t, 1, "required");
    let restored = json_as(&t, "root", &format!("restore {}", path(&t, "backup")));
    assert_eq!(
        (&restored["security"]["backup"], kinds(&restored["omitted"])),
        (&json!(2), vec!["security", "setting"])
    );
    t.rig.run("reader", &["txn", "get", "a/k"]).fails(1, &["revoked"]);
}
