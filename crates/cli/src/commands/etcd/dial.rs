//! Connects to the members of a running etcd, with or without TLS.
//!
//! The cluster's own TLS does not fit: it accepts only certificates of Cribwork nodes.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::args::EtcdImport;
use crate::output::failure::Failure;

const DEFAULT_PORT: u16 = 2379;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// One member of the source.
pub(super) struct Member {
    pub(super) address: String,
    /// Connects at its first request, and again after a failure.
    pub(super) channel: Channel,
}

/// The members at `--from`.
pub(super) fn members(flags: &EtcdImport) -> Result<Vec<Member>, Failure> {
    let addresses = flags.from.iter().map(|url| address(url, flags.from_cacert.is_some()));
    let addresses: Vec<String> = addresses.collect::<Result<_, _>>()?;
    let tls = flags.from_cacert.as_deref().map(|ca| tls_connector(ca, flags)).transpose()?;
    let member = |address: String| -> Result<Member, Failure> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|_| invalid_url())?.connect_timeout(CONNECT_TIMEOUT);
        let channel = match tls.clone() {
            None => endpoint.connect_lazy(),
            Some(tls) => {
                endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                    connect_tls(tls.clone(), uri)
                }))
            }
        };
        Ok(Member { address, channel })
    };
    addresses.into_iter().map(member).collect()
}

/// The URL is not quoted, because it may contain a password.
fn invalid_url() -> Failure {
    Failure::usage("--from has an invalid URL", "use http://HOST:PORT or https://HOST:PORT")
}

/// The `HOST:PORT` of a URL. Without a scheme, it uses TLS if there is an authority.
fn address(url: &str, has_authority: bool) -> Result<String, Failure> {
    let uri: Uri = url.trim().parse().map_err(|_| invalid_url())?;
    let host = uri.host().filter(|host| !host.is_empty() && !url.contains('@'));
    let host = host.filter(|_| matches!(uri.path(), "" | "/")).ok_or_else(invalid_url)?;
    let port = match uri.authority().map(|it| it.as_str()) == Some(host) {
        true => DEFAULT_PORT,
        false => uri.port_u16().ok_or_else(invalid_url)?,
    };
    match (uri.scheme_str(), has_authority) {
        (None, _) | (Some("http"), false) | (Some("https"), true) => Ok(format!("{host}:{port}")),
        (Some("https"), false) => {
            Err(Failure::usage(format!("{url} needs an authority"), "pass --from-cacert FILE"))
        }
        (Some("http"), true) => Err(Failure::usage(
            format!("{url} does not use TLS, but --from-cacert is given"),
            "use https, or omit the certificates",
        )),
        _ => Err(invalid_url()),
    }
}

fn file_failure(path: &Path, why: impl Display) -> Failure {
    let hint = "check the files of --from-cacert, --from-cert and --from-key";
    Failure::new("CW-TLS-FILE", format!("{}: {why}", path.display()), hint)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found = CertificateDer::pem_file_iter(path).map_err(|it| file_failure(path, it))?;
    match found.collect::<Result<Vec<_>, _>>() {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => Err(file_failure(path, "it holds no valid certificates in PEM")),
    }
}

fn tls_connector(ca: &Path, flags: &EtcdImport) -> Result<TlsConnector, Failure> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).map_err(|error| file_failure(ca, error))?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots);
    let mut config = match (&flags.from_cert, &flags.from_key) {
        (Some(certificate), Some(key)) => {
            // The parser's own error could quote the key.
            let no_key = |_| file_failure(key, "cannot read an unencrypted private key in PEM");
            let private = PrivateKeyDer::from_pem_file(key).map_err(no_key)?;
            let config = builder.with_client_auth_cert(certificates(certificate)?, private);
            config.map_err(|error| file_failure(certificate, error))?
        }
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn connect_tls(tls: TlsConnector, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
    let tcp = TcpStream::connect((host, uri.port_u16().unwrap_or(DEFAULT_PORT))).await?;
    tcp.set_nodelay(true)?;
    Ok(TokioIo::new(tls.connect(name, tcp).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_must_agree_with_the_certificates() {
        for (url, has_authority, expected) in [
            ("http://a:1/", false, "a:1"),
            ("https://a", true, "a:2379"),
            ("[::1]:7", true, "[::1]:7"),
            ("a:7", false, "a:7"),
        ] {
            assert_eq!(address(url, has_authority).as_deref(), Ok(expected), "{url}");
        }
        assert!(address("http://a:1", true).is_err());
        for url in ["https://a:1", "", "unix://a", "http://a:1/v3", "http://a:99999", "a b"] {
            assert!(address(url, false).is_err(), "{url}");
        }
        assert!(!address("http://root:secret@a:1", false).unwrap_err().message.contains("secret"));
    }
}
