//! The JSON gateway over HTTP/1.1, and both protocols over TLS.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use cribwork_tests::wait_until;
use cribwork_tls::{ClientTls, Paths, connect_channel};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::{Endpoint, Uri};

use super::client::{Etcd, wait};
use super::{DEFAULT_PORT, LIMIT, address_in, start};
use crate::tls::Rig;

/// The key `a`, as a request.
const KEY_A: &str = r#"{"key": "YQ=="}"#;
/// Sets `a` to `b`.
const PUT_A: &str = r#"{"key": "YQ==", "value": "Yg=="}"#;

/// One keep-alive connection.
struct Http<S> {
    stream: BufReader<S>,
    /// The length of the current response's body, unless it is chunked.
    length: Option<usize>,
}

fn dial(address: &str) -> TcpStream {
    let tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(LIMIT)).unwrap();
    tcp
}

impl<S: Read + Write> Http<S> {
    fn new(stream: S) -> Self {
        Self { stream: BufReader::new(stream), length: None }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.stream.read_line(&mut line).unwrap() > 0, "the connection was closed");
        line.trim_end().to_ascii_lowercase()
    }

    /// Sends a request, and returns the status of its response. Each of `headers` ends with CRLF.
    fn send(&mut self, target: &str, headers: &str, body: &str) -> u16 {
        let length = body.len();
        let head =
            format!("{target} HTTP/1.1\r\nHost: db\r\nContent-Length: {length}\r\n{headers}");
        self.stream.get_mut().write_all(format!("{head}\r\n{body}").as_bytes()).unwrap();
        let status = self.line().split(' ').nth(1).unwrap().parse().unwrap();
        let headers: Vec<_> =
            std::iter::repeat_with(|| self.line()).take_while(|it| !it.is_empty()).collect();
        self.length =
            headers.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        status
    }

    /// The body, or its next chunk, which must be one JSON value. `None` after the last chunk.
    fn read(&mut self) -> Option<Value> {
        let length = self.length;
        let bytes = length.unwrap_or_else(|| usize::from_str_radix(&self.line(), 16).unwrap());
        let mut text = vec![0; bytes];
        self.stream.read_exact(&mut text).unwrap();
        if length.is_none() {
            assert_eq!(self.line(), "");
        }
        (bytes > 0).then(|| serde_json::from_slice(&text).unwrap())
    }

    fn post(&mut self, path: &str, body: &str) -> (u16, Value) {
        (self.send(&format!("POST {path}"), "", body), self.read().unwrap())
    }

    #[track_caller]
    fn ok(&mut self, path: &str, body: &str) -> Value {
        let (status, response) = self.post(path, body);
        assert_eq!(status, 200, "{path}: {response}");
        response
    }
}

#[test]
fn json_requests_share_one_connection() {
    let (mut cluster, etcd) = start(1);
    let node = cluster.node(0);
    let address = address_in(|| node.log(), "default");
    let mut http = Http::new(dial(&address));
    assert_eq!(http.send("GET /version", "", ""), 200);
    assert_eq!(http.read().unwrap()["etcdserver"], "3.6.0");
    assert_eq!(http.send("GET /health", "", ""), 200);
    assert_eq!(http.read().unwrap()["health"], "true");
    let members = http.ok("/v3/cluster/member/list", "");
    assert_eq!(members["members"][0]["clientURLs"], json!([format!("http://{address}")]));

    assert_eq!(http.ok("/v3/kv/put", PUT_A)["header"]["revision"], "2");
    assert_eq!(etcd.get("a").unwrap().unwrap().value, "b");
    let pair = json!({
        "key": "YQ==", "value": "Yg==", "create_revision": "2", "mod_revision": "2", "version": "1",
    });
    assert_eq!(http.ok("/v3beta/kv/range", KEY_A)["kvs"], json!([pair]));

    assert_eq!(http.ok("/v3/lease/grant", r#"{"TTL": 600, "ID": "7"}"#)["TTL"], "600");
    assert_eq!(http.ok("/v3/lease/keepalive", r#"{"ID": 7} {"ID": 8}"#)["result"]["TTL"], "600");
    let unknown = http.read().unwrap();
    assert!(unknown["result"]["ID"] == "8" && unknown["result"]["TTL"].is_null(), "{unknown}");
    assert_eq!(http.read(), None);
    assert!(http.ok("/v3/lock/lock", r#"{"name": "bA==", "lease": 7}"#)["key"].is_string());
    http.ok("/v3/kv/lease/revoke", r#"{"ID": 7}"#);
    let not_found = json!({ "code": 5, "message": "etcdserver: requested lease not found" });
    assert_eq!(http.post("/v3/lease/revoke", r#"{"ID": 7}"#), (404, not_found));

    // The watch goes on after its request has ended.
    let created = http.ok("/v3/watch", &format!(r#"{{"create_request": {KEY_A}}}"#));
    assert_eq!(created["result"]["created"], true);
    etcd.put("a", vec![0_u8; 3 << 18]).unwrap();
    assert_eq!(http.read().unwrap()["result"]["events"][0]["kv"]["value"], "A".repeat(1 << 20));
    etcd.delete_all();
    assert_eq!(http.read().unwrap()["result"]["events"][0]["type"], "DELETE");
}

#[test]
fn bad_json_requests_are_refused_and_change_nothing() {
    let (mut cluster, etcd) = start(1);
    let node = cluster.node(0);
    let address = address_in(|| node.log(), "default");
    let large = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "A".repeat(2_800_000));
    for (target, headers, body, status, code) in [
        ("POST /v3/kv/put", "", &PUT_A[..PUT_A.len() - 1], 400, Code::InvalidArgument),
        ("POST /v3/kv/put", "", r#"{"key": "not base64"}"#, 400, Code::InvalidArgument),
        ("POST /v3/kv/put", "", "", 400, Code::InvalidArgument),
        ("POST /v3/kv/put", "", large.as_str(), 429, Code::ResourceExhausted),
        ("POST /v3/kv/put", "Origin: http://db\r\n", PUT_A, 403, Code::PermissionDenied),
        ("GET /v3/kv/put", "", PUT_A, 501, Code::Unimplemented),
        ("POST /v2/keys/a", "", PUT_A, 404, Code::NotFound),
        (
            "POST /etcdserverpb.KV/Put",
            "Content-Type: application/grpc\r\n",
            "",
            404,
            Code::NotFound,
        ),
    ] {
        let mut http = Http::new(dial(&address));
        let answered = (http.send(target, headers, body), http.read().unwrap()["code"].clone());
        assert_eq!(answered, (status, json!(i32::from(code))), "{target} {headers} {body:.40}");
    }
    let (status, response) = Http::new(dial(&address)).post("/v3/watch", "watch");
    assert_eq!((status, &response["error"]["code"]), (400, &json!(3)));
    assert_eq!(etcd.put("k", "v").unwrap(), 2);
}

/// Connects as the user of `paths`, and offers only HTTP/1.1.
fn https(address: &str, paths: &Paths) -> Http<StreamOwned<ClientConnection, TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&paths.ca).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_file(paths.certificate.as_ref().unwrap()).unwrap()];
    #[expect(deprecated, reason = "decision 0135")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&paths.key).unwrap())
        .unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let host = ServerName::try_from("127.0.0.1").unwrap();
    Http::new(StreamOwned::new(
        ClientConnection::new(Arc::new(config), host).unwrap(),
        dial(address),
    ))
}

#[test]
fn one_port_serves_grpc_and_json_over_tls() {
    let rig = Rig::start_with(1, "required", DEFAULT_PORT);
    rig.run("root", &["init"]).ok();
    let (address, paths) = (address_in(|| rig.nodes[0].log(), "default"), rig.certs.user("root"));
    let tls = ClientTls::load(&paths).unwrap();
    let dial_tls = move |uri: Uri| {
        let tls = tls.clone();
        async move { tls.dial(&uri).await }
    };
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let etcd = Etcd(wait(connect_channel(endpoint, dial_tls)).unwrap()).ready();
    https(&address, &paths).ok("/v3/kv/put", PUT_A);
    assert_eq!(etcd.get("a").unwrap().unwrap().value, "b");

    assert_eq!(Etcd::connect(&address).get("a").unwrap_err().code(), Code::Unauthenticated);
    let mut plaintext = Http::new(dial(&address));
    assert_eq!(plaintext.send("GET /health", "", ""), 200);
    plaintext.read();
    assert_eq!(plaintext.post("/v3/kv/range", KEY_A).0, 401);
}

#[test]
fn health_fails_while_the_namespace_is_full() {
    let (mut cluster, etcd) = start(1);
    cluster.run(&["config", "set", "etcd_index_max", "1KiB"]).ok();
    wait_until("the index is full", LIMIT, || {
        etcd.put("k".repeat(2000), "").err().ok_or_else(String::new)
    });
    let node = cluster.node(0);
    let mut http = Http::new(dial(&address_in(|| node.log(), "default")));
    assert_eq!(http.send("GET /health?exclude=CORRUPT", "", ""), 503);
    assert_eq!(http.read().unwrap(), json!({ "health": "false", "reason": "ALARM NOSPACE" }));
    for query in ["exclude=CORRUPT&exclude=NOSPACE", "serializable=true"] {
        assert_eq!(http.send(&format!("GET /health?{query}"), "", ""), 200, "{query}");
        assert_eq!(http.read().unwrap()["health"], "true");
    }
    assert_eq!(http.send("GET /readyz", "", ""), 200);
    assert_eq!(cluster.json(&["etcd", "list"])[0]["full"], true);
}
