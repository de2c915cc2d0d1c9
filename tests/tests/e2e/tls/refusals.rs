//! What commands and nodes say about wrong certificates.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cribwork_tests::{Load, Node, NodeFlags};
use cribwork_tls::issue::{self, Terms};
use cribwork_tls::{NodeTls, Protocol};
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::{Certs, HOST, Rig, assert_does_not_start};

const OTHER_HOST: &str = "127.0.0.2";

/// Renews a certificate so that it expired yesterday.
pub(crate) fn expired() -> Terms {
    let day = Duration::from_secs(86_400);
    Terms { now: SystemTime::now() - 2 * day, lifetime: day, renew: true }
}

#[test]
fn commands_say_what_is_wrong_with_a_certificate() {
    let (rig, foreign) = (Rig::cluster(1, "required"), Certs::new());
    let who = rig.run("alice", &["whoami", "--output", "json"]).json();
    assert!(who["user"] == "alice" && who["tls"] == true, "{who}");
    assert!(who["auth"] == "off" && who["exists"] == false, "{who}");
    rig.certs.run(&["cert", "user", "bob"]).ok();
    issue::user(&rig.certs.user("bob"), "bob", expired()).unwrap();
    rig.change_policy(&["cert", "revoke", "alice"]);
    for ending in ["crt", "key"] {
        let (from, to) = (format!("user.root.{ending}"), format!("user.stranger.{ending}"));
        fs::copy(foreign.path(&from), rig.certs.path(&to)).unwrap();
    }
    // Not even the superuser can read a directory as a file.
    fs::create_dir(rig.certs.path("user.unreadable.crt")).unwrap();
    fs::copy(rig.certs.path("user.root.key"), rig.certs.path("user.unreadable.key")).unwrap();
    let plain = Node::start(NodeFlags::alone(&rig.data.path().join("plain"))).unwrap();

    // Administration and data take different paths through the client.
    for command in [&["status"][..], &["kv", "put", "k", "v"]] {
        rig.run("root", command).ok();
        rig.run("bob", command).fails(1, &["CW-TLS-EXPIRED"]);
        rig.run("alice", command).fails(1, &["CW-TLS-REVOKED"]);
        rig.run("stranger", command).fails(1, &["CW-TLS-UNTRUSTED"]);
        rig.run("anonymous", command).fails(1, &["CW-TLS-NO-CERTIFICATE"]);
        rig.run("nobody", command).fails(1, &["CW-TLS-FILE", "user.nobody."]);
        rig.run("unreadable", command)
            .fails(1, &["CW-TLS-FILE", "user.unreadable.crt", "cannot read it"]);
        rig.run_plaintext(command).fails(1, &["CW-TLS-REQUIRED"]);
        let at = |certs: &Certs, node: &str| certs.run(&[command, &["--endpoints", node]].concat());
        at(&foreign, rig.address(0)).fails(1, &["CW-TLS-UNTRUSTED"]);
        at(&rig.certs, &plain.flags().listen).fails(1, &["CW-TLS-PLAINTEXT"]);
    }
}

#[test]
fn a_command_rejects_a_node_for_another_host() {
    // A real node does not start with such a certificate, so this one only shakes hands.
    let (certs, mut tasks) = (Certs::new(), Load::new());
    certs.run(&["cert", "node", OTHER_HOST, "--renew"]).ok();
    let node = NodeTls::load(&certs.user("node"), None, Arc::new(|_| false)).unwrap();
    let listener = tasks.block_on(TcpListener::bind((HOST, 0))).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tasks.spawn(|_| async move {
        while let Ok((tcp, _)) = listener.accept().await {
            drop(node.accept(Protocol::Grpc, tcp).await);
        }
    });
    certs.run(&["whoami", "--endpoints", &address]).fails(1, &["CW-TLS-WRONG-NAME"]);
}

#[test]
fn a_node_does_not_start_with_bad_files() {
    let (certs, foreign) = (Certs::new(), Certs::new());
    let refused = |code: &str| {
        let data = TempDir::new().unwrap();
        assert_does_not_start(&certs.node_flags(&data.path().join("data"), "required"), code);
    };
    let replaced = [
        ("node.crt", "node.key", "CW-TLS-FILE"),
        ("users-ca.crt", "users-ca.key", "CW-TLS-FILE"),
        ("node.key", "node.key", "CW-TLS-KEY-MISMATCH"),
        ("ca.crt", "ca.crt", "CW-TLS-UNTRUSTED"),
    ];
    for (name, by, code) in replaced {
        fs::rename(certs.path(name), certs.path("good")).unwrap();
        fs::copy(foreign.path(by), certs.path(name)).unwrap();
        refused(code);
        // A directory stands for a file that exists, but cannot be read.
        fs::remove_file(certs.path(name)).unwrap();
        fs::create_dir(certs.path(name)).unwrap();
        refused("CW-TLS-FILE");
        fs::remove_dir(certs.path(name)).unwrap();
        fs::rename(certs.path("good"), certs.path(name)).unwrap();
    }
    certs.run(&["cert", "node", OTHER_HOST, "--renew"]).ok();
    refused("CW-TLS-WRONG-NAME");
    issue::node(&certs.user("node"), &[HOST.to_owned()], expired()).unwrap();
    refused("CW-TLS-EXPIRED");
    fs::remove_file(certs.path("node.key")).unwrap();
    refused("CW-TLS-FILE");
}

#[test]
fn init_does_not_wait_for_a_node_of_another_authority() {
    let (mut rig, foreign) = (Rig::start(0, "required"), Certs::new());
    let stranger = foreign.node_flags(&rig.data.path().join("stranger"), "required");
    let own = rig.certs.node_flags(&rig.data.path().join("own"), "required");
    let own = NodeFlags { join: format!("{},{}", own.listen, stranger.listen), ..own };
    rig.nodes = [own, stranger].map(|flags| Node::start(flags).unwrap()).into();
    // The node itself would wait for longer.
    rig.run("root", &["init", "--timeout", "25s"]).fails(1, &["CW-TLS-UNTRUSTED"]);
}
