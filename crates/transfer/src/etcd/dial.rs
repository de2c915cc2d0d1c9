//! Connects to the members of a running etcd, with or without TLS.
//!
//! The cluster's own TLS does not fit: it accepts only certificates of Cribwork nodes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cribwork_tls::TlsError;
use cribwork_types::{Runtime, RuntimeExt};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::BoxError;

use super::SourceOptions;
use crate::TransferError;

const DEFAULT_PORT: u16 = 2379;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the first bytes of a server. Some proxies send none until the client has.
const GREETING_WAIT: Duration = Duration::from_millis(300);

/// One member of the source.
pub(super) struct Member {
    pub(super) address: String,
    /// Connects at its first request, and again after a failure.
    pub(super) channel: Channel,
}

/// The members at `--from`.
pub(super) fn members(
    runtime: &Arc<dyn Runtime>,
    flags: &SourceOptions,
) -> Result<Vec<Member>, TransferError> {
    let addresses = flags.from.iter().map(|url| address(url, flags.from_cacert.is_some()));
    let addresses: Vec<String> = addresses.collect::<Result<_, _>>()?;
    let tls = flags.from_cacert.as_deref().map(|ca| tls_connector(ca, flags)).transpose()?;
    let name =
        flags.from_server_name.clone().map(ServerName::try_from).transpose().map_err(|_| {
            TransferError::usage(
                "--from-server-name is invalid",
                "use a DNS name or an IP address, without a port",
            )
        })?;
    let member = |address: String| -> Result<Member, TransferError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|_| invalid_url())?.connect_timeout(CONNECT_TIMEOUT);
        let channel = match tls.clone() {
            None => endpoint.connect_lazy(),
            Some(tls) => {
                let (runtime, name) = (runtime.clone(), name.clone());
                endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                    connect_tls(runtime.clone(), tls.clone(), uri, name.clone())
                }))
            }
        };
        Ok(Member { address, channel })
    };
    addresses.into_iter().map(member).collect()
}

/// The URL is not quoted, because it may contain a password.
fn invalid_url() -> TransferError {
    TransferError::usage("--from has an invalid URL", "use http://HOST:PORT or https://HOST:PORT")
}

/// The `HOST:PORT` of a URL. Without a scheme, it uses TLS if there is an authority.
fn address(url: &str, has_authority: bool) -> Result<String, TransferError> {
    let uri: Uri = url.trim().parse().map_err(|_| invalid_url())?;
    let host = uri.host().filter(|host| !host.is_empty() && !url.contains('@'));
    let host = host.filter(|_| matches!(uri.path(), "" | "/")).ok_or_else(invalid_url)?;
    let port = match uri.authority().map(|it| it.as_str()) == Some(host) {
        true => DEFAULT_PORT,
        false => uri.port_u16().ok_or_else(invalid_url)?,
    };
    match (uri.scheme_str(), has_authority) {
        (None, _) | (Some("http"), false) | (Some("https"), true) => Ok(format!("{host}:{port}")),
        (Some("https"), false) => Err(TransferError::usage(
            format!("{url} needs an authority"),
            "pass --from-cacert FILE",
        )),
        (Some("http"), true) => Err(TransferError::usage(
            format!("{url} does not use TLS, but --from-cacert is given"),
            "use https, or omit the certificates",
        )),
        _ => Err(invalid_url()),
    }
}

fn tls_connector(ca: &Path, flags: &SourceOptions) -> Result<TlsConnector, TransferError> {
    let hint = "check the files of --from-cacert, --from-cert and --from-key";
    let own = flags.from_cert.as_deref().zip(flags.from_key.as_deref());
    cribwork_tls::etcd::connector(ca, own)
        .map_err(|error| TransferError::new("CW-TLS-FILE", error.to_string(), hint))
}

/// The server's certificate must be for `name`, or else for the host of `uri`. If either side rejects the other, the
/// error is a [`TlsError`].
pub(crate) async fn connect_tls(
    runtime: Arc<dyn Runtime>,
    tls: TlsConnector,
    uri: Uri,
    name: Option<ServerName<'static>>,
) -> Result<TokioIo<TlsStream<TcpStream>>, BoxError> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let name = name.map_or_else(|| ServerName::try_from(host.clone()), Ok)?;
    let tcp = TcpStream::connect((host, uri.port_u16().unwrap_or(DEFAULT_PORT))).await?;
    tcp.set_nodelay(true)?;
    let explain = |error: &io::Error| TlsError::of_handshake("the server's certificate", error);
    let mut stream = match tls.connect(name, tcp).await {
        Ok(stream) => stream,
        Err(error) => return Err(explain(&error).map_or_else(|| error.into(), Into::into)),
    };
    // In TLS 1.3 a server rejects a certificate after the client's handshake has ended. TiKV then sends no alert.
    let closed = || {
        let why = "the server closed the connection after the TLS handshake, so it may not accept the client's certificate";
        TlsError::Invalid(why.to_owned())
    };
    match runtime.timeout(GREETING_WAIT, stream.fill_buf()).await {
        Ok(Ok([])) => return Err(closed().into()),
        Ok(Err(error)) => return Err(explain(&error).unwrap_or_else(closed).into()),
        Ok(Ok(_)) | Err(_) => {}
    }
    Ok(TokioIo::new(stream))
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
