//! The own certificates of an etcd port, and the connections that depend on them.
//!
//! Invariant: a certificate that this module verifies never becomes [`Session::certificate`]. So it names no user of
//! the cluster, and no node.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use cribwork_config::EtcdPortConfig;
use cribwork_proto::cribwork::monitor::CertificateExpiry;
use cribwork_tls::etcd::PortTls;
use cribwork_tls::{PeerCertificate, TlsError};
use cribwork_types::namespace::{ETCD_PORT_PREFIX, Name};
use cribwork_types::{CodedError, Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

use super::session::{Handshake, PortClient, Session};

/// Interval at which the files are reread, and open connections are checked.
const RELOAD_PERIOD: Duration = Duration::from_secs(10);

pub struct PortCertificates {
    name: Name,
    config: EtcdPortConfig,
    current: ArcSwap<PortTls>,
    /// Every sweep drops the closed ones.
    clients: Mutex<Vec<Client>>,
    pub(super) reload: Notify,
}

/// A connection with a certificate.
struct Client {
    session: Weak<Session>,
    certificate: PeerCertificate,
    verified_by: Arc<PortTls>,
}

fn read(config: &EtcdPortConfig) -> Result<Option<PortTls>, TlsError> {
    let pair = config.cert_file.as_deref().zip(config.key_file.as_deref());
    pair.map(|(cert, key)| PortTls::load(cert, key, config.trusted_ca_file.as_deref())).transpose()
}

impl PortCertificates {
    /// Reads the files of `config`; `None` if it names none.
    pub fn load(name: &Name, config: &EtcdPortConfig) -> Result<Option<Arc<Self>>, TlsError> {
        let Some(current) = read(config)?.map(ArcSwap::from_pointee) else { return Ok(None) };
        let (name, config) = (name.clone(), config.clone());
        Ok(Some(Arc::new(Self {
            name,
            config,
            current,
            clients: Mutex::default(),
            reload: Notify::new(),
        })))
    }

    /// Runs the handshake of `session`.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        session: &Arc<Session>,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<S>> {
        let tls = self.current.load_full();
        let (stream, certificate) = tls.accept(stream).await?;
        let name = certificate.as_ref().map(|it| it.info.name.clone());
        let user = name.filter(|name| self.config.client_cert_auth && !name.is_empty());
        session.complete(Handshake {
            certificate: None,
            is_http2: stream.get_ref().1.alpn_protocol() == Some(b"h2"),
            port_client: Some(PortClient { is_certified: certificate.is_some(), user }),
        });
        if let Some(certificate) = certificate {
            let session = Arc::downgrade(session);
            self.clients.lock().push(Client { session, certificate, verified_by: tls });
        }
        Ok(stream)
    }

    /// The port's row in the node's report.
    pub(super) fn expiry(&self, now_s: i64) -> CertificateExpiry {
        let expiry = self.current.load().expiry().clone();
        CertificateExpiry {
            name: format!("{ETCD_PORT_PREFIX}{}", self.name),
            authority: expiry.authority.unwrap_or_default(),
            expires_at_s: expiry.at,
            left_s: expiry.at - now_s,
        }
    }

    /// Rereads the files, and closes the connections that they no longer admit, until the future is dropped.
    pub async fn run(self: Arc<Self>, runtime: Arc<dyn Runtime>) {
        let mut logged = None;
        loop {
            let is_requested = runtime.timeout(RELOAD_PERIOD, self.reload.notified()).await.is_ok();
            let (port, now_s) = (self.clone(), (runtime.wall_ms() / 1000) as i64);
            let review = move || {
                let failure = port.reread().err();
                port.sweep(now_s);
                failure
            };
            let failure = runtime.blocking(review).await;
            if let Some(error) = failure.as_ref().filter(|_| is_requested || failure != logged) {
                let (namespace, code) = (self.name.as_str(), error.code());
                tracing::error!(namespace, code, %error, "cannot reload the certificates; keeping the old ones");
            }
            logged = failure;
        }
    }

    fn reread(&self) -> Result<(), TlsError> {
        if let Some(tls) = read(&self.config)?.filter(|it| !it.is_same(&self.current.load())) {
            self.current.store(Arc::new(tls));
            tracing::info!(namespace = self.name.as_str(), "reloaded the certificates");
        }
        Ok(())
    }

    /// Verification is slow, so it holds no lock meanwhile, and skips the clients for which nothing has changed.
    fn sweep(&self, now_s: i64) {
        let tls = self.current.load_full();
        let mut clients = std::mem::take(&mut *self.clients.lock());
        clients.retain_mut(|client| {
            let Some(session) = client.session.upgrade() else { return false };
            let is_valid = (Arc::ptr_eq(&client.verified_by, &tls)
                && now_s <= client.certificate.expiry.at)
                || tls.verify(&client.certificate).is_ok();
            if !is_valid {
                session.permit.close("its certificate is no longer valid");
            }
            client.verified_by = tls.clone();
            is_valid
        });
        self.clients.lock().append(&mut clients);
    }
}
