//! What a node knows about the other side of one inbound connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_rpc::ServerError;
use cribwork_rpc::connection_limiter::ConnectionPermit;
use cribwork_tls::{NODE, PeerCertificate};

use super::policy::{Caller, Rule, admit};

/// The result of a TLS handshake.
pub(crate) struct Handshake {
    /// The client's verified certificate, if it sent one.
    pub(crate) certificate: Option<PeerCertificate>,
}

/// One inbound connection. It is plaintext unless a handshake completes before its first request.
pub(crate) struct Session {
    pub(crate) permit: Arc<ConnectionPermit>,
    handshake: OnceLock<Handshake>,
    /// It has made a client's call.
    is_client: AtomicBool,
    /// It has made a node's call.
    is_node: AtomicBool,
    /// It carries a stream of Raft messages.
    is_peer_stream: AtomicBool,
}

impl Session {
    pub(crate) fn new(permit: Arc<ConnectionPermit>) -> Arc<Self> {
        let (handshake, is_client, is_node, is_peer_stream) = Default::default();
        Arc::new(Self { permit, handshake, is_client, is_node, is_peer_stream })
    }

    pub(crate) fn complete(&self, handshake: Handshake) {
        self.handshake.get_or_init(|| handshake);
    }

    pub(crate) fn certificate(&self) -> Option<&PeerCertificate> {
        self.handshake.get()?.certificate.as_ref()
    }

    pub(crate) fn caller(&self) -> Caller {
        match self.handshake.get().map(|handshake| &handshake.certificate) {
            None => Caller::Plaintext,
            Some(None) => Caller::Anonymous,
            Some(Some(certificate)) if certificate.info.name == NODE => Caller::Node,
            Some(Some(_)) => Caller::User,
        }
    }

    /// Records a call, so that a stricter policy ends the streams that it may have opened.
    pub(super) fn record(&self, rule: Rule, is_peer_stream: bool) {
        match rule {
            Rule::Open => {}
            Rule::Client => self.is_client.store(true, Ordering::SeqCst),
            Rule::Node => self.is_node.store(true, Ordering::SeqCst),
        }
        self.is_peer_stream.fetch_or(is_peer_stream, Ordering::SeqCst);
    }

    /// Checks that `level` would admit the streams that this connection may have open.
    pub(super) fn check_streams(&self, level: TlsLevel) -> Result<(), ServerError> {
        let rule = match &self.is_peer_stream {
            stream if stream.load(Ordering::SeqCst) => Rule::Node,
            _ if self.is_client.load(Ordering::SeqCst) => Rule::Client,
            _ => Rule::Open,
        };
        admit(level, rule, self.caller())
    }

    pub(super) fn is_plaintext_client(&self) -> bool {
        self.caller() == Caller::Plaintext
            && self.is_client.load(Ordering::SeqCst)
            && !self.is_node.load(Ordering::SeqCst)
    }

    pub(super) fn is_plaintext_peer_stream(&self) -> bool {
        self.caller() == Caller::Plaintext && self.is_peer_stream.load(Ordering::SeqCst)
    }
}
