//! One worker's connection to an etcd port, and its recorded calls. No call is repeated.

use std::sync::Arc;

use cribwork_checker::etcd::{Op, Outcome, Request};
use cribwork_client::Dial;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::{self as pb, request_op, response_op};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::wire;
use crate::env::network::{ETCD_PORT, SimNetwork, name};
use crate::random::Random;
use crate::recorder::now;
use crate::traffic::{CONNECT_TIMEOUT, Shared};

/// The chance that a worker moves to a random node before a call, percent.
const MOVE_PERCENT: u64 = 10;
/// The chance that a call waits for longer than a node's own timeout, percent.
const PATIENT_PERCENT: u64 = 25;

/// One sequential client.
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) random: Random,
    /// The only node that it uses, if there is one.
    pinned: Option<usize>,
    channel: Option<Channel>,
    /// The last number of [`Self::unique`].
    last_unique: i64,
}

impl Session {
    pub(super) fn new(shared: &Arc<Shared>, process: u64, pinned: Option<usize>) -> Self {
        let random = Random::new(shared.seed, 2000 + process);
        let last_unique = process as i64 * 1_000_000;
        Self { shared: shared.clone(), random, pinned, channel: None, last_unique }
    }

    /// A number that no other value or lease of this run has.
    pub(super) fn unique(&mut self) -> i64 {
        self.last_unique += 1;
        self.last_unique
    }

    /// Opens a new connection to the pinned node, or else to a random one.
    pub(super) async fn connect(&mut self) -> Option<Channel> {
        self.connect_to(ETCD_PORT).await
    }

    pub(super) async fn connect_to(&mut self, port: u16) -> Option<Channel> {
        let any = 1 + self.random.below(self.shared.nodes as u64) as usize;
        let address = format!("{}:{port}", name(self.pinned.unwrap_or(any)));
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let channel = timeout(CONNECT_TIMEOUT, SimNetwork::default().dial(endpoint)).await.ok();
        let channel = channel.and_then(Result::ok);
        if channel.is_none() {
            self.shared.failed(&format!("cannot connect to {address}"));
        }
        channel
    }

    /// Sends `request`, and records it with its outcome.
    pub(super) async fn call(&mut self, request: Request) -> Outcome {
        if self.channel.is_none() || (self.pinned.is_none() && self.random.chance(MOVE_PERCENT)) {
            self.channel = self.connect().await;
        }
        let Some(channel) = self.channel.clone() else { return Outcome::Refused };
        let is_patient = self.pinned.is_none() && self.random.chance(PATIENT_PERCENT);
        let limit = self.random.millis(if is_patient { 7500..8000 } else { 500..2000 });
        let index = self.shared.etcd.lock().invoke(request.clone());
        let sent = timeout(limit, send(channel, &request)).await;
        let sent = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no etcd response")));
        let outcome = sent.unwrap_or_else(|status| self.failed(&status));
        if matches!(outcome, Outcome::Unknown | Outcome::Refused) {
            self.channel = None;
        }
        self.shared.recorder.note(&format!("{:?} {index} {outcome:?}", now()));
        self.shared.etcd.lock().complete(index, outcome.clone());
        outcome
    }

    /// The outcome that an error stands for. Reports those that no valid request may get.
    pub(super) fn failed(&self, status: &Status) -> Outcome {
        self.shared.failed(status);
        let is_wrong = status.message().ends_with("missing from the log")
            || matches!(
                status.code(),
                Code::InvalidArgument
                    | Code::FailedPrecondition
                    | Code::PermissionDenied
                    | Code::Unimplemented
            );
        if is_wrong {
            self.wrong_error(status.message());
        }
        match (status.code(), status.message().strip_prefix("etcdserver: ").unwrap_or_default()) {
            (Code::OutOfRange, "mvcc: required revision has been compacted") => Outcome::Compacted,
            (Code::OutOfRange, "mvcc: required revision is a future revision") => {
                Outcome::FutureRevision
            }
            (Code::NotFound, "requested lease not found") => Outcome::NoLease,
            (Code::Unavailable, "no leader")
            | (Code::ResourceExhausted, "mvcc: database space exceeded" | "too many requests") => {
                Outcome::Refused
            }
            _ => Outcome::Unknown,
        }
    }

    pub(super) fn wrong_error(&self, text: &str) {
        self.shared.etcd.lock().results.violation("etcd-errors", format!("{:?}: {text}", now()));
    }

    pub(super) fn count(&self, event: &'static str) {
        self.shared.etcd.lock().results.count(event, 1);
    }
}

pub(super) async fn send(channel: Channel, request: &Request) -> Result<Outcome, Status> {
    match *request {
        Request::Kv(ref op) => send_op(KvClient::new(channel), op).await,
        Request::Compact(revision) => {
            let request = pb::CompactionRequest { revision, physical: false };
            KvClient::new(channel).compact(request).await.map(|_| Outcome::Done)
        }
        Request::Grant(id, ttl) => {
            let request = pb::LeaseGrantRequest { id, ttl: ttl.as_secs() as i64 };
            LeaseClient::new(channel).lease_grant(request).await.map(|_| Outcome::Done)
        }
        Request::KeepAlive(id) => {
            let requests = futures::stream::iter([pb::LeaseKeepAliveRequest { id }]);
            let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?;
            Ok(match responses.get_mut().message().await? {
                Some(response) if response.ttl > 0 => Outcome::Done,
                Some(_) => Outcome::NoLease,
                None => Outcome::Unknown,
            })
        }
        Request::Revoke(id) => {
            let request = pb::LeaseRevokeRequest { id };
            let response = LeaseClient::new(channel).lease_revoke(request).await?;
            Ok(Outcome::Revoked(wire::revision(response.into_inner().header)))
        }
    }
}

async fn send_op(mut kv: KvClient<Channel>, op: &Op) -> Result<Outcome, Status> {
    use {request_op::Request as Sent, response_op::Response as Got};
    let (revision, reply) = wire::reply(match wire::request(op) {
        Sent::RequestRange(it) => Got::ResponseRange(kv.range(it).await?.into_inner()),
        Sent::RequestPut(it) => Got::ResponsePut(kv.put(it).await?.into_inner()),
        Sent::RequestDeleteRange(it) => {
            Got::ResponseDeleteRange(kv.delete_range(it).await?.into_inner())
        }
        Sent::RequestTxn(it) => Got::ResponseTxn(kv.txn(it).await?.into_inner()),
    });
    Ok(Outcome::Kv(revision, reply))
}
