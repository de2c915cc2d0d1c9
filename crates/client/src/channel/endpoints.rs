//! What runs at each endpoint, and the check that all endpoints belong to one cluster.

use std::time::Duration;

use cribwork_types::{ClusterId, Runtime, RuntimeExt};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::channel::{ChannelError, Connector};

/// How long the other endpoints have to respond after the first member has. This is the most that a hung endpoint adds
/// to connecting. A survey with a short limit waits for a quarter of that limit instead.
const GRACE_MAX: Duration = Duration::from_millis(250);

/// How often a client asks for the cluster's members. Replacing a node takes longer, because its replicas must move.
pub(crate) const REFRESH_PERIOD: Duration = Duration::from_secs(5);

/// The order in which a call that any node serves tries the nodes: endpoints and other members in turn. So endpoints
/// that are all gone, and that each cost a timeout, do not use up the time of the call.
pub(crate) fn in_turn(endpoints: &[String], mut members: Vec<String>) -> Vec<String> {
    members.retain(|member| !endpoints.contains(member));
    let mut members = members.into_iter();
    let mut addresses = Vec::new();
    for endpoint in endpoints {
        if !addresses.contains(endpoint) {
            addresses.push(endpoint.clone());
            addresses.extend(members.next());
        }
    }
    addresses.extend(members);
    addresses
}

/// The reason for a failure after all `addresses` have failed, the last one because of `last`.
pub(crate) fn none_responds(addresses: &[String], last: &str) -> String {
    format!("no known node of the cluster responds (tried {}): {last}", addresses.join(", "))
}

/// True for the error codes of TLS and certificates.
pub(crate) fn is_tls_code(code: &str) -> bool {
    code.starts_with("CW-TLS-")
}

/// What a probe of one endpoint found. See [`Connector::probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probed {
    /// A member of this cluster.
    Member(ClusterId),
    /// A node that belongs to no cluster yet.
    Uninitialised {
        /// Set if its join list names no other node: a number that identifies its process.
        standalone: Option<u64>,
    },
    /// The connection was refused, or the name did not resolve.
    Unreachable(String),
    /// The connection was accepted, but not by a node's gRPC port.
    Foreign(String),
    /// The node and the client do not accept each other's TLS settings or certificates.
    Refused {
        /// The stable error code.
        code: String,
        /// What is wrong.
        message: String,
        /// What to do.
        hint: String,
    },
    /// Nothing is known: the probe timed out, or the connector cannot probe.
    Inconclusive,
}

/// The result of probing all endpoints.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    cluster: Option<ClusterId>,
    /// The endpoints that responded as members of `cluster`.
    members: Vec<String>,
}

impl Survey {
    /// Probes all endpoints concurrently, for at most `limit`. A single endpoint needs no probe.
    ///
    /// # Errors
    /// A non-retryable rejection if two endpoints belong to different clusters.
    pub(crate) async fn take(
        runtime: &dyn Runtime,
        connector: &dyn Connector,
        endpoints: &[String],
        limit: Duration,
    ) -> Result<Self, ChannelError> {
        if endpoints.len() < 2 {
            return Ok(Self::default());
        }
        Self::probe(runtime, connector, endpoints, limit).await
    }

    /// As [`Self::take`], but probes a single endpoint too.
    pub(crate) async fn probe(
        runtime: &dyn Runtime,
        connector: &dyn Connector,
        endpoints: &[String],
        limit: Duration,
    ) -> Result<Self, ChannelError> {
        let mut survey = Self::default();
        let mut probes = FuturesUnordered::new();
        for endpoint in endpoints {
            probes.push(async move { (endpoint, connector.probe(endpoint).await) });
        }
        let mut until = runtime.now().saturating_add(limit);
        loop {
            let left = until.saturating_sub(runtime.now());
            let Ok(Some((endpoint, probed))) = runtime.timeout(left, probes.next()).await else {
                return Ok(survey);
            };
            if let Probed::Member(cluster) = probed {
                survey.add(endpoint, cluster)?;
                until = until.min(runtime.now() + GRACE_MAX.min(limit / 4));
            }
        }
    }

    /// Records that `endpoint` responded as a member of `cluster`.
    ///
    /// # Errors
    /// A non-retryable rejection if an earlier endpoint belongs to another cluster.
    pub(crate) fn add(&mut self, endpoint: &str, cluster: ClusterId) -> Result<(), ChannelError> {
        if let (Some(known), Some(first)) = (self.cluster, self.members.first())
            && known != cluster
        {
            return Err(ChannelError::Refused {
                code: "CW-CLIENT-MIXED-CLUSTERS".to_owned(),
                message: format!(
                    "the endpoints belong to different clusters: {first} is in cluster {known}, \
                     {endpoint} is in cluster {cluster}"
                ),
                hint: "list the nodes of one cluster only; nodes that were initialised \
                       separately are separate clusters"
                    .to_owned(),
                retryable: false,
            });
        }
        self.cluster = Some(cluster);
        if !self.is_member(endpoint) {
            self.members.push(endpoint.to_owned());
        }
        Ok(())
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    pub(crate) fn is_member(&self, endpoint: &str) -> bool {
        self.members.iter().any(|member| member == endpoint)
    }
}
