//! The routes of the HTTP port, and handshakes that never end on either port.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use cribwork_tests::http_get;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use super::{HOST, LIMIT, Rig};

/// Three times the limit of a handshake.
const CLOSED_WITHIN: Duration = Duration::from_secs(15);

/// Fetches `path` from the first node over TLS as `user`, and returns the status and body.
pub(crate) fn https_get(rig: &Rig, user: &str, path: &str) -> (u16, String) {
    try_https_get(rig, user, path).unwrap()
}

/// Speaks TLS on `tcp` as `user`. The first read or write makes the handshake.
pub(crate) fn over_tls(
    rig: &Rig,
    user: &str,
    tcp: TcpStream,
) -> StreamOwned<ClientConnection, TcpStream> {
    let (paths, mut roots) = (rig.certs.user(user), RootCertStore::empty());
    roots.add(CertificateDer::from_pem_file(&paths.ca).unwrap()).unwrap();
    #[expect(deprecated, reason = "decision 0135")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_root_certificates(roots);
    let config = match &paths.certificate {
        Some(own) => {
            let chain = vec![CertificateDer::from_pem_file(own).unwrap()];
            let key = PrivateKeyDer::from_pem_file(&paths.key).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
        None => builder.with_no_client_auth(),
    };
    let tls = ClientConnection::new(Arc::new(config), ServerName::try_from(HOST).unwrap()).unwrap();
    StreamOwned::new(tls, tcp)
}

/// As [`https_get`], for a handshake that may fail.
pub(crate) fn try_https_get(rig: &Rig, user: &str, path: &str) -> io::Result<(u16, String)> {
    let tcp = TcpStream::connect(&rig.nodes[0].flags().http).unwrap();
    tcp.set_read_timeout(Some(LIMIT)).unwrap();
    let (mut stream, mut answer) = (over_tls(rig, user, tcp), Vec::new());
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    if let Err(error) = stream.read_to_end(&mut answer)
        && (answer.is_empty() || error.kind() != ErrorKind::UnexpectedEof)
    {
        return Err(error);
    }
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("an HTTP response");
    Ok((head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned()))
}

#[test]
fn http_tells_callers_without_a_certificate_only_about_health() {
    // A node that is not initialised has a reason for not being ready.
    let rig = Rig::start(1, "required");
    let get = |user: Option<&str>, path: &str| -> (u16, Value) {
        let (status, body) = match user {
            Some(user) => https_get(&rig, user, path),
            None => http_get(&rig.nodes[0].flags().http, path).unwrap(),
        };
        (status, serde_json::from_str(&body).unwrap())
    };
    for (user, code) in [(None, "CW-TLS-REQUIRED"), (Some("anonymous"), "CW-TLS-NO-CERTIFICATE")] {
        assert_eq!(get(user, "/health"), (200, json!({ "status": "ok" })), "{user:?}");
        assert_eq!(get(user, "/ready"), (503, json!({ "ready": false })), "{user:?}");
        assert_eq!(get(user, "/"), (200, json!({ "service": "cribwork" })), "{user:?}");
        let (status, error) = get(user, "/metrics");
        assert_eq!((status, error["code"].as_str()), (401, Some(code)), "{user:?}");
        assert!(error["message"].is_string() && error["hint"].is_string(), "{error}");
    }
    for user in ["alice", "node"] {
        assert_eq!(get(Some(user), "/health").0, 200);
        assert!(get(Some(user), "/ready").1["reason"].is_string());
        assert_eq!(get(Some(user), "/").1["address"], rig.address(0));
        let (status, metrics) = https_get(&rig, user, "/metrics");
        assert!(status == 200 && metrics.contains("cribwork_tls_refused_calls"), "{metrics}");
    }
}

#[test]
fn a_handshake_that_never_ends_is_closed() {
    /// Announces a handshake record of 256 bytes.
    const RECORD_HEADER: &[u8] = &[0x16, 3, 1, 1, 0];
    let rig = Rig::cluster(1, "required");
    let (flags, mut stalled) = (rig.nodes[0].flags(), Vec::new());
    for address in [&flags.listen, &flags.http] {
        for sent in [&RECORD_HEADER[..0], RECORD_HEADER] {
            let mut tcp = TcpStream::connect(address).unwrap();
            tcp.set_read_timeout(Some(CLOSED_WITHIN)).unwrap();
            tcp.write_all(sent).unwrap();
            stalled.push((tcp, format!("{address} after {sent:?}")));
        }
    }
    // They hold up nobody else.
    rig.run("alice", &["whoami"]).ok();
    for (mut tcp, what) in stalled {
        if let Err(error) = tcp.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{what}: {error}");
        }
    }
}
