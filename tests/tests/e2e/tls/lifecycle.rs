//! Changes on running nodes: reloading, revoking and the cluster's setting, and what survives a restart.

use std::fs;

use cribwork_client::feed::{FeedEvent, FeedOptions};
use cribwork_client::tls::{Paths, TlsDial};
use cribwork_client::{Client, ClientError, ClientOptions};
use cribwork_tests::{Finished, wait_until};
use cribwork_tls::{issue, read_certificates};

use super::{HOST, LIMIT, Rig, WHO_AM_I, assert_does_not_start, call, expired, https_get};

const EXPIRY: &str = "cribwork_tls_certificate_expiry_timestamp_seconds";
const RELOAD_FAILURES: &str = "cribwork_tls_reload_failures_total";

/// Reads a metric of the first node, over a new connection.
fn metric(rig: &Rig, name: &str) -> i64 {
    let (_, text) = https_get(rig, "root", "/metrics");
    let line = text.lines().find(|line| line.starts_with(name)).expect("the metric");
    line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as i64
}

/// Sends SIGHUP to the first node, and waits until it logs `words`.
fn reload(rig: &Rig, words: &str) {
    rig.nodes[0].signal("HUP");
    wait_until("the node reloads", LIMIT, || match rig.nodes[0].log() {
        log if log.contains(words) => Ok(()),
        log => Err(log),
    });
}

#[test]
fn a_reload_takes_good_certificates_and_ignores_bad_ones() {
    let rig = Rig::cluster(1, "required");
    let path = rig.certs.path("node.crt");
    let on_disk = || read_certificates(&path).unwrap()[0].not_after;
    let old = on_disk();
    assert_eq!((metric(&rig, EXPIRY), metric(&rig, RELOAD_FAILURES)), (old, 0));

    fs::write(&path, "not a certificate").unwrap();
    reload(&rig, "cannot reload the certificates");
    rig.run("alice", &["kv", "put", "k", "old"]).ok();
    assert_eq!(metric(&rig, EXPIRY), old);
    assert!(metric(&rig, RELOAD_FAILURES) > 0);

    rig.certs.run(&["cert", "node", HOST, "--renew", "--lifetime", "2y"]).ok();
    reload(&rig, "reloaded the certificates");
    rig.run("alice", &["kv", "put", "k", "new"]).ok();
    assert!(on_disk() > old);
    assert_eq!(metric(&rig, EXPIRY), on_disk());
}

#[test]
fn a_client_finds_its_renewed_certificate_after_a_change_of_directory() {
    let rig = Rig::cluster(1, "required");
    let before = std::env::current_dir().unwrap();
    std::env::set_current_dir(rig.certs.directory()).unwrap();
    let dial = TlsDial::new(Paths::of_user(".".as_ref(), "alice").unwrap());
    std::env::set_current_dir(before).unwrap();
    rig.change_policy(&["cert", "revoke", "alice"]);
    rig.certs.run(&["cert", "user", "alice", "--renew", "--new-key"]).ok();
    rig.wait(Client::connect_tls(ClientOptions::new([rig.address(0)]), dial.unwrap())).unwrap();
}

#[test]
fn a_revocation_ends_connections_on_every_node_and_survives_a_restart() {
    let mut rig = Rig::cluster(3, "required");
    let channels = [0, 1, 2].map(|node| rig.channel(node, Some("alice")));
    let are_served = || channels.each_ref().map(|it| rig.wait(call(it, WHO_AM_I)).is_ok());
    assert_eq!(are_served(), [true; 3]);
    let dial = TlsDial::new(rig.certs.user("alice")).unwrap();
    let client = rig.wait(Client::connect_tls(ClientOptions::new([rig.address(0)]), dial)).unwrap();
    let mut feed = rig.wait(client.feed(FeedOptions::default())).unwrap();
    rig.run("root", &["txn", "put", "k", "before"]).ok();
    rig.wait(async { while !matches!(feed.next().await.unwrap(), FeedEvent::Change(_)) {} });

    rig.change_policy(&["cert", "revoke", "alice"]);
    assert_eq!(are_served(), [false; 3]);
    rig.run("root", &["txn", "put", "k", "after"]).ok();
    let error = rig.wait(async {
        loop {
            match feed.next().await {
                Ok(event) => assert!(matches!(event, FeedEvent::Checkpoint(_)), "{event:?}"),
                Err(error) => break error,
            }
        }
    });
    let ClientError::Refused { server_code, .. } = &error else { panic!("{error}") };
    assert_eq!(server_code, "CW-TLS-REVOKED", "{error}");

    // A caller cannot lock out itself or a running node.
    rig.run("root", &["cert", "revoke", "root"]).fails(1, &["CW-SERVER-INVALID"]);
    let node = rig.certs.path("node.crt");
    let revoke_node = ["cert", "revoke", "--file", node.to_str().unwrap()];
    rig.run("root", &revoke_node).fails(1, &["CW-SERVER-INVALID"]);

    for node in &mut rig.nodes {
        node.kill9();
    }
    // The first node has no quorum yet, so it knows the revocation from its own disk.
    for node in 0..3 {
        rig.nodes[node].restart();
        rig.run_at(node, "alice", &["whoami"]).fails(1, &["CW-TLS-REVOKED"]);
    }
    rig.wait_ready();
    rig.change_policy(&["cert", "revoke", "alice", "--undo"]);
    for node in 0..3 {
        rig.run_at(node, "alice", &["whoami"]).ok();
    }
}

#[test]
fn the_setting_survives_a_restart_and_then_needs_certificates() {
    let mut rig = Rig::cluster(1, "accept");
    let put = ["kv", "put", "k", "v"];
    rig.run_plaintext(&put).ok();
    rig.run_plaintext(&["config", "set", "tls", "required"]).fails(1, &["CW-SECURITY-REFUSED"]);
    rig.change_policy(&["config", "set", "tls", "required"]);
    rig.run_plaintext(&put).fails(1, &["CW-TLS-REQUIRED"]);

    rig.nodes[0].kill9();
    rig.nodes[0].restart();
    rig.run_plaintext(&put).fails(1, &["CW-TLS-REQUIRED"]);
    rig.wait_ready();
    let setting = rig.run("root", &["config", "get", "tls", "--output", "json"]).json();
    assert_eq!(setting[0]["value"], "required", "{setting}");

    rig.nodes[0].kill9();
    let flags = rig.nodes[0].flags();
    fs::remove_file(flags.data.with_extension("toml")).unwrap();
    assert_does_not_start(flags, "CW-SERVER-CONFIG");
}

#[test]
fn renewing_a_revoked_user_makes_a_new_key() {
    let rig = Rig::cluster(1, "required");
    let (key_file, record) = (rig.certs.path("user.alice.key"), rig.certs.path("revoked.txt"));
    let renew = ["cert", "user", "alice", "--renew"];
    let changes_key = |renew: &dyn Fn() -> Finished| {
        let before = fs::read(&key_file).unwrap();
        renew().ok();
        rig.run("alice", &["whoami"]).ok();
        fs::read(&key_file).unwrap() != before
    };
    let (offline, online) = (|| rig.certs.run(&renew), || rig.run("root", &renew));
    assert!(!changes_key(&offline) && !changes_key(&online));
    assert!(changes_key(&|| rig.certs.run(&[&renew[..], &["--new-key"]].concat())));

    rig.change_policy(&["cert", "revoke", "alice"]);
    assert!(changes_key(&offline), "the directory records the revocation");
    rig.change_policy(&["cert", "revoke", "alice"]);
    rig.change_policy(&["cert", "revoke", "alice", "--undo"]);
    assert!(!changes_key(&offline));

    // As if another machine had revoked it.
    rig.change_policy(&["cert", "revoke", "alice"]);
    fs::remove_file(&record).unwrap();
    assert!(changes_key(&online), "the cluster refuses the old certificate");
    issue::user(&rig.certs.user("alice"), "alice", expired()).unwrap();
    rig.change_policy(&["cert", "revoke", "alice"]);
    fs::remove_file(&record).unwrap();
    assert!(changes_key(&online), "the cluster lists the expired certificate as revoked");
}
