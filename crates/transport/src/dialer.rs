//! The task of each link: connects, does the handshake, processes acks until the stream breaks, backs off and retries.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::peer::Ack;
use cribwork_proto::cribwork::peer::peer_client::PeerClient;
use cribwork_types::{CodedError, RuntimeExt};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::backoff::Backoff;
use crate::fragment::ACCEPTS_FRAGMENTS;
use crate::handshake::{Hello, write_greeting};
use crate::link::{Link, Links};
use crate::shared::Shared;
use crate::{PROTOCOL_VERSION, TransportError};

/// How often an open stream is checked for a stall.
const STALL_CHECKS_PER_LIMIT: u32 = 4;

struct Dialer {
    shared: Arc<Shared>,
    link: Arc<Link>,
    backoff: Backoff,
    /// The stream of this attempt was accepted.
    opened: bool,
    /// A stream has been accepted at least once.
    ever_opened: bool,
    /// The code of the last logged error, so that a persistent failure is logged once.
    logged: Option<&'static str>,
    /// The connector's generation when this attempt began.
    generation: u64,
}

/// Keeps the link connected until the transport shuts down or the store is no longer known.
pub(crate) async fn run(shared: Arc<Shared>, links: Arc<Links>, link: Arc<Link>) {
    let options = &shared.options;
    let mut dialer = Dialer {
        backoff: Backoff::new(options.backoff_min, options.backoff_max),
        shared: Arc::clone(&shared),
        link: Arc::clone(&link),
        opened: false,
        ever_opened: false,
        logged: None,
        generation: 0,
    };
    let mut shutdown = shared.shutdown.subscribe();
    tokio::select! {
        biased;
        _ = shutdown.wait_for(|shutdown| *shutdown) => {}
        () = dialer.stay_connected() => {}
    }
    links.remove(&link);
    link.end_session(&shared, true);
    if shared.is_former_peer(link.peer) {
        shared.metrics.remove_link(link.peer);
    }
    if dialer.opened {
        shared.handler.on_disconnected(link.peer);
    }
}

impl Dialer {
    /// Returns when the store is no longer known, or no longer a peer.
    async fn stay_connected(&mut self) {
        loop {
            let started = self.shared.runtime.now();
            self.generation = self.current_generation();
            let Err(error) = self.attempt().await;
            if self.shared.is_former_peer(self.link.peer) {
                return;
            }
            self.log(&error);
            self.shared.metrics.stream_failed(&error);
            self.link.metrics.failures.inc();
            self.link.end_session(&self.shared, false);
            self.opened = false;
            self.shared.handler.on_disconnected(self.link.peer);
            if matches!(error, TransportError::UnknownStore { .. }) {
                return;
            }
            if !self.is_outdated() {
                self.pause(&error, started).await;
            }
        }
    }

    fn is_outdated(&self) -> bool {
        self.generation != self.current_generation()
    }

    fn current_generation(&self) -> u64 {
        let address = self.shared.resolver.address(self.link.peer).unwrap_or_default();
        self.shared.connector.generation_of(&address)
    }

    /// Runs one connection until it fails.
    async fn attempt(&mut self) -> Result<Infallible, TransportError> {
        let (headers, mut acks, _) = self.open_stream().await?.into_parts();
        self.opened = true;
        self.logged = None;
        self.shared.metrics.streams_opened.inc();
        if std::mem::replace(&mut self.ever_opened, true) {
            self.shared.metrics.reconnects.inc();
        }
        tracing::info!(peer = %self.link.peer, "connected");
        self.shared.handler.on_connected(self.link.peer);
        self.link.open(headers.contains_key(ACCEPTS_FRAGMENTS));

        let interval = self.shared.options.stall_limit / STALL_CHECKS_PER_LIMIT;
        let mut check = self.shared.runtime.sleep(interval);
        // A process that was suspended sees the timeout before the acks waiting in its sockets, so only a second
        // consecutive check counts as a stall.
        let mut suspected = false;
        while !self.is_outdated() {
            tokio::select! {
                biased;
                ack = acks.message() => {
                    let ack = ack.map_err(broken)?.ok_or_else(|| TransportError::Broken {
                        why: "the peer closed it".to_owned(),
                    })?;
                    self.link.acked(ack.sequence, &self.shared)?;
                    self.backoff.reset();
                }
                () = &mut check => {
                    if self.shared.is_former_peer(self.link.peer) {
                        return Err(TransportError::UnknownStore { store: self.link.peer });
                    }
                    let stalled = self.link.is_stalled(&self.shared);
                    if std::mem::replace(&mut suspected, stalled) && stalled {
                        return Err(TransportError::Stalled { what: "an acknowledgement" });
                    }
                    check = self.shared.runtime.sleep(interval);
                }
            }
        }
        Err(TransportError::Broken { why: "its route or the TLS settings have changed".to_owned() })
    }

    async fn open_stream(&self) -> Result<Response<Streaming<Ack>>, TransportError> {
        let Shared { options, runtime, .. } = &*self.shared;
        let store = self.link.peer;
        let address = self.shared.address(store).ok_or(TransportError::UnknownStore { store })?;
        let channel = runtime
            .timeout(options.connect_timeout, self.shared.connector.connect(&address))
            .await
            .map_err(|_| TransportError::Stalled { what: "connecting" })??;
        let source = self.link.start_session(&self.shared);
        let mut request = Request::new(source.into_stream());
        let hello = Hello {
            protocol: PROTOCOL_VERSION,
            cluster: self.shared.identity.cluster,
            from: self.shared.identity.store,
            to: store,
            incarnation: self.shared.incarnation,
            attempt: self.shared.next_attempt(),
        };
        hello.write(request.metadata_mut());
        let admission = self.shared.admission.get();
        if let Some(admission) = admission {
            write_greeting(request.metadata_mut(), &admission.greeting(store));
        }
        let mut client = PeerClient::new(channel);
        let response = runtime
            .timeout(options.handshake_timeout, client.deliver(request))
            .await
            .map_err(|_| TransportError::Stalled { what: "the handshake" })?;
        if let (Some(admission), Err(status)) = (admission, &response)
            && !status.details().is_empty()
        {
            admission.denied(store, Bytes::copy_from_slice(status.details()));
        }
        response.map_err(refused_or_broken)
    }

    /// Backs off before the next attempt. [`Link::retry_now`] shortens the wait.
    async fn pause(&mut self, error: &TransportError, started: Duration) {
        let Shared { options, runtime, .. } = &*self.shared;
        if matches!(error, TransportError::Refused { .. }) {
            // A rejected handshake needs a configuration change, so retrying early does not help.
            return runtime.sleep(options.backoff_max).await;
        }
        let pause = runtime.sleep(self.backoff.pause(runtime.random_u64()));
        tokio::select! {
            biased;
            () = pause => {}
            () = self.link.retry_requested() => {
                let since = runtime.now().saturating_sub(started);
                runtime.sleep(options.hurried_interval_min.saturating_sub(since)).await;
            }
        }
    }

    fn log(&mut self, error: &TransportError) {
        let peer = self.link.peer;
        if self.logged == Some(error.code()) {
            tracing::debug!(%peer, %error, "still not connected");
            return;
        }
        self.logged = Some(error.code());
        let (code, hint) = (error.code(), error.hint());
        match error.is_retryable() {
            // A peer that stops or has not started yet is routine. The node warns if it stays silent.
            true => tracing::info!(%peer, code, %error, "not connected"),
            false => tracing::error!(%peer, code, %error, hint, "not connected"),
        }
    }
}

fn broken(status: Status) -> TransportError {
    TransportError::Broken { why: format!("{:?}: {}", status.code(), status.message()) }
}

fn refused_or_broken(status: Status) -> TransportError {
    match status.code() {
        Code::FailedPrecondition | Code::Unimplemented => {
            TransportError::Refused { why: status.message().to_owned() }
        }
        _ => broken(status),
    }
}
