//! Tests of issuing, of loading a node's files, and of handshakes on the loopback interface.

mod chains;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use cribwork_types::CodedError;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Uri;

use crate::issue::{self, Terms};
use crate::{
    ANONYMOUS, CertificateInfo, ClientTls, NODE, NodeTls, Paths, PeerCertificate, Protocol,
    Revoked, TlsError, check_user, read_certificates,
};

const HOST: &str = "127.0.0.1";
const DAY: Duration = Duration::from_secs(86_400);
/// How long a handshake may take.
const LIMIT: Duration = Duration::from_secs(30);

fn terms() -> Terms {
    Terms { now: SystemTime::now(), lifetime: DAY, renew: false }
}

fn renewal() -> Terms {
    Terms { renew: true, ..terms() }
}

fn expired_renewal() -> Terms {
    Terms { now: SystemTime::now() - 2 * DAY, ..renewal() }
}

fn none_revoked() -> Revoked {
    Arc::new(|_| false)
}

/// The error's code, or `ok`.
fn code<T>(result: Result<T, TlsError>) -> &'static str {
    result.map_or_else(|error| error.code(), |_| "ok")
}

fn load(paths: &Paths) -> Result<NodeTls, TlsError> {
    NodeTls::load(paths, Some(HOST), none_revoked())
}

/// A directory with both authorities, a node at [`HOST`] and the user `alice`.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(TempDir::new().unwrap());
        issue::authorities(&files.directory(), terms()).unwrap();
        issue::node(&files.node(), &[HOST.to_owned()], terms()).unwrap();
        issue::user(&files.user("alice"), "alice", terms()).unwrap();
        files
    }

    fn directory(&self) -> PathBuf {
        self.0.path().join("certs")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    fn node(&self) -> Paths {
        Paths::of_node(&self.directory())
    }

    fn user(&self, name: &str) -> Paths {
        Paths::of_user(&self.directory(), name).unwrap()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn info(&self, name: &str) -> CertificateInfo {
        read_certificates(&self.path(name)).unwrap().remove(0)
    }

    /// The names and contents of all files.
    fn all(&self) -> Vec<(String, String)> {
        let entries = fs::read_dir(self.directory()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut all: Vec<_> = names.map(|name| (name.clone(), self.text(&name))).collect();
        all.sort();
        all
    }
}

async fn listen() -> (TcpListener, Uri) {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let uri = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    (listener, uri)
}

async fn dial(client: &Paths, uri: &Uri) -> Result<CertificateInfo, TlsError> {
    let client = ClientTls::load(client).unwrap();
    match tokio::time::timeout(LIMIT, client.dial(uri)).await.unwrap() {
        Ok((_, theirs)) => Ok(theirs),
        Err(error) => Err(*error.downcast::<TlsError>().unwrap()),
    }
}

/// Runs a handshake, and checks that both sides agree on its outcome. Returns the client's certificate as the node
/// sees it, or the client's error.
async fn shake(node: &NodeTls, client: &Paths) -> Result<Option<PeerCertificate>, TlsError> {
    let (listener, uri) = listen().await;
    let accept = async {
        let (mut tcp, _) = listener.accept().await.unwrap();
        let accepted = match node.accept(Protocol::Grpc, &mut tcp).await {
            Ok((mut stream, peer)) => {
                // The client waits for the first bytes.
                stream.write_all(b"settings").await.unwrap();
                stream.flush().await.unwrap();
                Ok(peer)
            }
            Err(error) => Err(error),
        };
        (accepted, tcp)
    };
    let ((accepted, _tcp), dialed) = tokio::join!(accept, dial(client, &uri));
    assert_eq!(accepted.is_ok(), dialed.is_ok(), "{accepted:?}, {dialed:?}");
    assert_eq!(&dialed?, node.certificate());
    Ok(accepted.unwrap())
}

#[test]
fn issued_certificates_say_what_was_asked() {
    let files = Files::new();
    let hosts = ["[::1]", "node.example", "*.nodes.example"].map(str::to_owned);
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    issue::node(&files.node(), &hosts, Terms { now, ..renewal() }).unwrap();
    let (node, alice) = (files.info("node.crt"), files.info("user.alice.crt"));
    assert_eq!((node.name.as_str(), alice.name.as_str()), (NODE, "alice"));
    assert_eq!(node.hosts, ["::1", "node.example", "*.nodes.example"]);
    assert_eq!((node.not_before, node.not_after), (1_799_996_400, 1_800_086_400));
    assert_eq!(node.expiry(), "2027-01-16T08:00:00Z");
    for (issued, authority) in [(node, "ca.crt"), (alice, "users-ca.crt")] {
        let authority = files.info(authority);
        assert!(authority.is_authority && !issued.is_authority);
        assert_eq!(issued.issuer, format!("CN={}", authority.name));
    }
}

#[test]
fn only_the_owner_can_read_keys() {
    let files = Files::new();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&files.directory()), 0o700);
    for key in ["ca.key", "users-ca.key", "node.key", "user.alice.key"] {
        assert_eq!(mode(&files.path(key)), 0o600, "{key}");
    }
}

#[test]
fn issuing_never_overwrites() {
    let files = Files::new();
    // Each round leaves fewer files in the way.
    for removed in [&[][..], &["node.key", "user.alice.crt"]] {
        for name in removed {
            fs::remove_file(files.path(name)).unwrap();
        }
        let before = files.all();
        assert_eq!(code(issue::authorities(&files.directory(), terms())), "CW-TLS-EXISTS");
        assert_eq!(code(issue::node(&files.node(), &[HOST.to_owned()], terms())), "CW-TLS-EXISTS");
        assert_eq!(code(issue::user(&files.user("alice"), "alice", terms())), "CW-TLS-EXISTS");
        assert_eq!(files.all(), before);
    }
    for name in ["ca.key", "ca.crt", "users-ca.key"] {
        fs::remove_file(files.path(name)).unwrap();
    }
    let before = files.all();
    let refused = issue::authorities(&files.directory(), terms());
    assert_eq!(refused, Err(TlsError::Exists(files.path("users-ca.crt"))));
    assert_eq!(files.all(), before);
}

#[test]
fn invalid_requests_write_nothing() {
    let files = Files::new();
    let (before, bob) = (files.all(), files.user("bob"));
    for name in [NODE, ANONYMOUS] {
        assert_eq!(code(issue::user(&bob, name, terms())), "CW-TLS-INVALID", "{name}");
    }
    for lifetime in [Duration::ZERO, 40_000 * DAY] {
        assert_eq!(code(issue::user(&bob, "bob", Terms { lifetime, ..terms() })), "CW-TLS-INVALID");
    }
    for hosts in [Vec::new(), vec!["not a host".to_owned()]] {
        assert_eq!(code(issue::node(&files.node(), &hosts, renewal())), "CW-TLS-INVALID");
    }
    for name in ["", "../alice", "a b", "a".repeat(65).as_str()] {
        assert_eq!(code(Paths::of_user(&files.directory(), name)), "CW-TLS-INVALID", "{name}");
    }
    assert_eq!(code(issue::user(&bob, "bob", renewal())), "CW-TLS-FILE", "there is no key");
    assert_eq!(files.all(), before);
}

#[test]
fn renewal_keeps_the_key_and_changes_the_serial() {
    let files = Files::new();
    let (key, count) = (files.text("node.key"), files.all().len());
    let old = load(&files.node()).unwrap();
    assert!(old.is_same(&load(&files.node()).unwrap()));
    let longer = Terms { lifetime: 2 * DAY, ..renewal() };
    let written = issue::node(&files.node(), &[HOST.to_owned()], longer).unwrap();
    assert_eq!(written, [files.path("node.crt")]);
    assert_eq!((files.text("node.key"), files.all().len()), (key, count));
    let new = load(&files.node()).unwrap();
    assert!(!old.is_same(&new));
    assert_ne!(new.certificate().serial, old.certificate().serial);
    assert!(new.certificate().not_after > old.certificate().not_after);
}

#[tokio::test]
async fn both_authorities_are_trusted_during_a_rotation() {
    let (old, new) = (Files::new(), Files::new());
    let (before, issuer) = (load(&old.node()).unwrap(), old.info("node.crt").issuer);
    let only_new = load(&new.node()).unwrap();
    for name in ["ca.crt", "users-ca.crt"] {
        let both = [new.text(name), old.text(name)].concat();
        fs::write(old.path(name), &both).unwrap();
        fs::write(new.path(name), &both).unwrap();
    }
    assert!(!before.is_same(&load(&old.node()).unwrap()));
    // The key selects the authority, which is not the first in the file.
    issue::node(&old.node(), &[HOST.to_owned()], renewal()).unwrap();
    assert_eq!(old.info("node.crt").issuer, issuer);
    for node in [load(&old.node()).unwrap(), load(&new.node()).unwrap()] {
        for client in [old.node(), new.node(), old.user("alice"), new.user("alice")] {
            assert_eq!(code(shake(&node, &client).await), "ok", "{client:?}");
        }
    }
    let open = shake(&before, &old.user("alice")).await.unwrap().unwrap();
    assert_eq!(code(only_new.verify(&open)), "CW-TLS-UNTRUSTED");
}

#[test]
fn an_authority_with_another_key_issues_nothing() {
    let (files, other) = (Files::new(), Files::new());
    fs::copy(other.path("users-ca.key"), files.path("users-ca.key")).unwrap();
    assert_eq!(code(issue::user(&files.user("bob"), "bob", terms())), "CW-TLS-KEY-MISMATCH");
}

#[test]
fn a_missing_or_damaged_file_is_named() {
    let files = Files::new();
    for name in ["ca.crt", "users-ca.crt", "node.crt", "node.key"] {
        let (path, good) = (files.path(name), files.text(name));
        let is_named = || match load(&files.node()) {
            Err(TlsError::File { path: named, .. }) => named == path,
            _ => false,
        };
        let huge = [good.clone(), "\n".repeat(1 << 20)].concat();
        for bad in ["", "not PEM", &good[..good.len() / 2], huge.as_str()] {
            fs::write(&path, bad).unwrap();
            assert!(is_named(), "{name} with {} bytes", bad.len());
        }
        fs::remove_file(&path).unwrap();
        assert!(is_named(), "without {name}");
        fs::write(&path, good).unwrap();
    }
    assert_eq!(code(load(&files.node())), "ok");
}

#[test]
fn a_node_refuses_files_that_others_would_refuse() {
    let (files, other) = (Files::new(), Files::new());
    let cases = [
        (Paths { key: other.path("node.key"), ..files.node() }, "CW-TLS-KEY-MISMATCH"),
        (Paths { ca: other.path("ca.crt"), ..files.node() }, "CW-TLS-UNTRUSTED"),
        (files.user("alice"), "CW-TLS-WRONG-NAME"),
        (files.user(ANONYMOUS), "CW-TLS-INVALID"),
    ];
    for (paths, expected) in cases {
        assert_eq!(code(load(&paths)), expected, "{paths:?}");
    }
    let at = |host: Option<&str>| code(NodeTls::load(&files.node(), host, none_revoked()));
    assert_eq!(at(None), "ok");
    assert_eq!(at(Some("127.0.0.2")), "CW-TLS-WRONG-NAME");
    assert_eq!(at(Some("not a host")), "CW-TLS-INVALID");
    assert_eq!(code(NodeTls::load(&files.node(), None, Arc::new(|_| true))), "CW-TLS-REVOKED");
    for outside in [expired_renewal(), Terms { now: SystemTime::now() + DAY, ..renewal() }] {
        issue::node(&files.node(), &[HOST.to_owned()], outside).unwrap();
        assert_eq!(code(load(&files.node())), "CW-TLS-EXPIRED", "{outside:?}");
    }
}

#[tokio::test]
async fn files_may_have_a_byte_order_mark_and_windows_line_ends() {
    let files = Files::new();
    for (name, text) in files.all() {
        fs::write(files.path(&name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }
    issue::user(&files.user("bob"), "bob", terms()).unwrap();
    let node = load(&files.node()).unwrap();
    for name in ["alice", "bob"] {
        assert_eq!(shake(&node, &files.user(name)).await.unwrap().unwrap().info.name, name);
    }
}

#[tokio::test]
async fn a_handshake_identifies_users_nodes_and_anonymous_clients() {
    let files = Files::new();
    let node = load(&files.node()).unwrap();
    for (name, file) in [("alice", "user.alice.crt"), (NODE, "node.crt")] {
        let peer = shake(&node, &files.user(name)).await.unwrap().unwrap();
        assert_eq!(peer.info, files.info(file));
        assert_eq!(node.verify(&peer), Ok(()));
        assert_eq!(check_user(&files.user(name)), Ok(()));
    }
    assert!(shake(&node, &files.user(ANONYMOUS)).await.unwrap().is_none());
}

#[tokio::test]
async fn neither_authority_can_issue_for_the_other() {
    let files = Files::new();
    let node = load(&files.node()).unwrap();
    let (false_node, false_user) = (files.user("false-node"), files.user("bob"));
    let by_users = Paths { ca: files.path("users-ca.crt"), ..false_node.clone() };
    issue::node(&by_users, &[HOST.to_owned()], terms()).unwrap();
    let by_nodes = Paths { users_ca: files.path("ca.crt"), ..false_user.clone() };
    issue::user(&by_nodes, "bob", terms()).unwrap();
    assert_eq!(code(load(&false_node)), "CW-TLS-UNTRUSTED");
    for client in [false_node, false_user] {
        assert_eq!(code(check_user(&client)), "CW-TLS-UNTRUSTED", "{client:?}");
        assert_eq!(code(shake(&node, &client).await), "CW-TLS-UNTRUSTED", "{client:?}");
    }
}

#[tokio::test]
async fn an_expired_client_is_told_so() {
    let files = Files::new();
    let (node, alice) = (load(&files.node()).unwrap(), files.user("alice"));
    issue::user(&alice, "alice", expired_renewal()).unwrap();
    assert_eq!(code(check_user(&alice)), "CW-TLS-EXPIRED");
    assert_eq!(code(shake(&node, &alice).await), "CW-TLS-EXPIRED");
}

#[tokio::test]
async fn a_revocation_applies_to_open_and_new_connections() {
    let (files, switch) = (Files::new(), Arc::new(AtomicBool::new(false)));
    let (serial, is_on) = (files.info("user.alice.crt").serial, switch.clone());
    let revoked: Revoked =
        Arc::new(move |info| is_on.load(Ordering::SeqCst) && info.serial == serial);
    let node = NodeTls::load(&files.node(), Some(HOST), revoked).unwrap();
    let alice = files.user("alice");
    let open = shake(&node, &alice).await.unwrap().unwrap();
    switch.store(true, Ordering::SeqCst);
    assert_eq!(code(node.verify(&open)), "CW-TLS-REVOKED");
    assert_eq!(code(shake(&node, &alice).await), "CW-TLS-REVOKED");
    assert_eq!(code(shake(&node, &files.node()).await), "ok");
}

#[tokio::test]
async fn each_side_rejects_a_foreign_certificate() {
    let (files, other) = (Files::new(), Files::new());
    let node = load(&files.node()).unwrap();
    let foreign_user = Paths { ca: files.path("ca.crt"), ..other.user("alice") };
    let distrusting = Paths { ca: other.path("ca.crt"), ..files.user("alice") };
    for (client, words) in [(foreign_user, "our certificate"), (distrusting, "the node's")] {
        let error = shake(&node, &client).await.unwrap_err();
        assert!(matches!(&error, TlsError::Untrusted(why) if why.contains(words)), "{error:?}");
    }
}

#[tokio::test]
async fn a_client_rejects_a_node_for_another_host() {
    let files = Files::new();
    issue::node(&files.node(), &["127.0.0.2".to_owned()], renewal()).unwrap();
    let node = NodeTls::load(&files.node(), None, none_revoked()).unwrap();
    assert_eq!(code(shake(&node, &files.user("alice")).await), "CW-TLS-WRONG-NAME");
}

#[tokio::test]
async fn a_client_recognises_a_plaintext_server() {
    const EMPTY_SETTINGS_FRAME: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let files = Files::new();
    let (listener, uri) = listen().await;
    let serve = async {
        let (mut tcp, _) = listener.accept().await.unwrap();
        tcp.write_all(&EMPTY_SETTINGS_FRAME).await.unwrap();
        tcp
    };
    let alice = files.user("alice");
    let (_tcp, dialed) = tokio::join!(serve, dial(&alice, &uri));
    assert_eq!(dialed, Err(TlsError::Plaintext));
}

#[tokio::test]
async fn a_client_that_is_still_writing_gets_the_alert_and_no_reset() {
    const ALERT_RECORD: u8 = 0x15;
    let files = Files::new();
    let node = NodeTls::load(&files.node(), None, Arc::new(|_| false)).unwrap();
    let (listener, _) = listen().await;
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // A malformed handshake record, followed by more than the node reads at once.
    let bytes = [&[0x16, 3, 3, 0, 4, 1, 0, 0, 0][..], &[0; 16 << 10]].concat();
    client.write_all(&bytes).await.unwrap();
    let (tcp, _) = listener.accept().await.unwrap();
    let read = async move {
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.map(|_| received)
    };
    let (accepted, received) = tokio::join!(node.accept(Protocol::Grpc, tcp), read);
    assert!(accepted.is_err());
    assert_eq!(received.unwrap()[0], ALERT_RECORD);
}
