//! Calls of the etcd API, each through a random node.

use std::time::Duration;

use anyhow::{Context, ensure};
use cribwork_client::Dial;
use cribwork_proto::etcd::etcdserverpb as pb;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::watch_client::WatchClient;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use futures::stream::{self, StreamExt};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use super::Attempt;
use crate::env::network::{SimNetwork, etcd_address};
use crate::traffic::Worker;

/// The time limit of one attempt, including its connection.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than any run.
const LEASE_SECONDS: i64 = 86_400;

/// What one client has written.
#[derive(Default)]
struct Written {
    /// The revision of its last put, or 0.
    revision: i64,
    /// Its lease, or 0.
    lease: i64,
}

/// A put, a read or a watch of the last put, or the grant or renewal of a lease.
pub(super) fn calls(network: SimNetwork) -> impl Attempt {
    let mut written = Written::default();
    async move |worker: &mut Worker| {
        let (nodes, absent) = (worker.shared.nodes, worker.shared.probes.lock().absent_node);
        let node = 1 + worker.random.below(nodes as u64) as usize;
        let address = etcd_address(if Some(node) == absent { node % nodes + 1 } else { node });
        let key = format!("probe{}", worker.process);
        let call = async {
            let channel = network.dial(Endpoint::from_shared(format!("http://{address}"))?).await?;
            match worker.random.below(6) {
                0 if written.revision > 0 => written.read(channel, key).await.context("read"),
                1 if written.revision > 0 => written.watch(channel, key).await.context("watch"),
                2 => written.renew(channel).await.context("lease"),
                _ => written.put(channel, key).await.context("put"),
            }
        };
        let outcome = timeout(ATTEMPT_TIMEOUT, call).await;
        outcome.unwrap_or_else(|elapsed| Err(elapsed.into())).context(address)
    }
}

impl Written {
    async fn put(&mut self, channel: Channel, key: String) -> anyhow::Result<()> {
        let request = pb::PutRequest { key: key.into(), lease: self.lease, ..Default::default() };
        let response = KvClient::new(channel).put(request).await?.into_inner();
        self.revision = response.header.context("no header")?.revision;
        Ok(())
    }

    async fn read(&self, channel: Channel, key: String) -> anyhow::Result<()> {
        let request = pb::RangeRequest { key: key.into(), ..Default::default() };
        let pairs = KvClient::new(channel).range(request).await?.into_inner().kvs;
        ensure!(pairs.iter().any(|it| it.mod_revision >= self.revision), "the last put is missing");
        Ok(())
    }

    async fn watch(&self, channel: Channel, key: String) -> anyhow::Result<()> {
        let (key, start_revision) = (key.into(), self.revision);
        let create = pb::WatchCreateRequest { key, start_revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([request]).chain(stream::pending());
        let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
        while responses.message().await?.context("the stream ended")?.events.is_empty() {}
        Ok(())
    }

    async fn renew(&mut self, channel: Channel) -> anyhow::Result<()> {
        let mut leases = LeaseClient::new(channel);
        if self.lease == 0 {
            let request = pb::LeaseGrantRequest { id: 0, ttl: LEASE_SECONDS };
            self.lease = leases.lease_grant(request).await?.into_inner().id;
            return Ok(());
        }
        let requests = stream::iter([pb::LeaseKeepAliveRequest { id: self.lease }]);
        let response = leases.lease_keep_alive(requests).await?.into_inner().message().await?;
        ensure!(response.is_some_and(|it| it.ttl > 0), "the lease was not renewed");
        Ok(())
    }
}
