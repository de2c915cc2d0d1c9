//! The traits between the client's logic and its transport. [`crate::GrpcConnector`] implements them over gRPC. A
//! program that embeds a node supplies an implementation that calls the node directly, and tests supply a scripted one.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_proto::addressee::WRONG_CLUSTER;
use cribwork_proto::cribwork::{admin, security, txn};
use cribwork_proto::{kvrpcpb, tikvpb};
use cribwork_types::{
    ClusterId, KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, StoreId, Timestamp,
};

use crate::Probed;
use crate::channel::endpoints::is_tls_code;
use crate::channel::{FeedChannel, KeyspaceChannel, NamespaceChannel};

/// The code of a refusal for lack of a right. Responses without a field for codes have it in their error text.
pub(crate) const DENIED: &str = "CW-AUTH-DENIED";
/// The code of a server that does not serve the store's protocol to this client.
pub(crate) const NOT_SERVED: &str = "CW-CLIENT-CONNECT";
/// How a node begins its refusal of a feed that another cluster has served so far. The code is that of lost history.
pub(crate) const FOREIGN_POSITION: &str = "the position is from cluster";

/// A request that is sent on a store's batch stream.
pub type Command = tikvpb::batch_commands_request::request::Cmd;
/// The response to a [`Command`]. It uses the variant of the same name.
pub type CommandResponse = tikvpb::batch_commands_response::response::Cmd;

/// Why a request got no response. The variant says whether the request may have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// The request was not sent, so it had no effect.
    #[error("not sent: {0}")]
    Unsent(String),
    /// The channel has too many requests in flight. The request was not sent.
    #[error("not sent: {0} requests are already in flight")]
    Full(usize),
    /// The request was sent but no response arrived. It may have taken effect, or may do so later.
    #[error("no response: {0}")]
    Unknown(String),
    /// The server rejected the request, so it had no effect.
    #[error("{message}")]
    Refused {
        /// Stable error code; empty if the server sent none.
        code: String,
        /// The error message.
        message: String,
        /// What to do about it; may be empty.
        hint: String,
        /// True if the same request may succeed later.
        retryable: bool,
    },
}

impl ChannelError {
    /// True if a node of another cluster has refused the call.
    pub(crate) fn is_wrong_cluster(&self) -> bool {
        matches!(self, ChannelError::Refused { code, .. } if code == WRONG_CLUSTER)
    }

    /// True if a node of another cluster has refused to continue a feed.
    pub(crate) fn is_foreign_position(&self) -> bool {
        matches!(self, ChannelError::Refused { message, .. } if message.contains(FOREIGN_POSITION))
    }

    /// Builds a non-retryable rejection without an error code.
    pub fn refused(message: impl Into<String>) -> Self {
        ChannelError::Refused {
            code: String::new(),
            message: message.into(),
            hint: String::new(),
            retryable: false,
        }
    }

    /// True if the user lacks a right, or does not exist.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, ChannelError::Refused { code, .. } if code == DENIED)
    }

    /// True if one server and this client do not accept each other. Another server may.
    pub(crate) fn is_of_connection(&self) -> bool {
        matches!(self, ChannelError::Refused { code, .. } if is_connection_code(code))
    }
}

/// True for the codes with which a server and this client do not accept each other.
pub(crate) fn is_connection_code(code: &str) -> bool {
    is_tls_code(code) || code == NOT_SERVED || code == WRONG_CLUSTER
}

/// Store requests that the batch stream does not support.
#[derive(Clone, Debug, PartialEq)]
pub enum UnaryRequest {
    /// Atomic compare and swap.
    RawCompareAndSwap(kvrpcpb::RawCasRequest),
    /// Reads the TTL of a raw key.
    RawGetKeyTtl(kvrpcpb::RawGetKeyTtlRequest),
    /// Computes a checksum of raw keys.
    RawChecksum(kvrpcpb::RawChecksumRequest),
    /// Deletes every version of every key in a span, on one store.
    UnsafeDestroyRange(kvrpcpb::UnsafeDestroyRangeRequest),
    /// Splits a range.
    SplitRegion(kvrpcpb::SplitRegionRequest),
    /// Checks that a transaction's reads are still valid at a later timestamp.
    Refresh(txn::RefreshRequest),
    /// Finds the locks and MVCC records of a transaction.
    Traces(txn::TracesRequest),
}

/// The response to a [`UnaryRequest`]. It uses the variant of the same name.
#[allow(clippy::large_enum_variant, reason = "short-lived: boxing would cost more")]
#[derive(Clone, Debug, PartialEq)]
pub enum UnaryResponse {
    /// The result of a compare and swap.
    RawCompareAndSwap(kvrpcpb::RawCasResponse),
    /// The TTL of a raw key.
    RawGetKeyTtl(kvrpcpb::RawGetKeyTtlResponse),
    /// The checksum of raw keys.
    RawChecksum(kvrpcpb::RawChecksumResponse),
    /// The result of deleting a span.
    UnsafeDestroyRange(kvrpcpb::UnsafeDestroyRangeResponse),
    /// The result of a split.
    SplitRegion(kvrpcpb::SplitRegionResponse),
    /// Whether a transaction's reads are still valid.
    Refresh(txn::RefreshResponse),
    /// The locks and MVCC records of a transaction.
    Traces(txn::TracesResponse),
}

/// A channel to one store.
#[async_trait]
pub trait StoreChannel: Send + Sync + 'static {
    /// The bytes of responses so far, including incomplete ones; 0 if the channel does not count them.
    #[doc(hidden)]
    fn received_bytes(&self) -> u64 {
        0
    }

    /// Sends one command and returns the response of the same name.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError>;

    /// Sends one request that the batch stream does not support.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError>;
}

/// A range and its leader, as reported by the placement driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeLocation {
    /// The range, with its bounds as stored.
    pub range: RangeDescriptor,
    /// Its leader, if known.
    pub leader: Option<ReplicaDescriptor>,
}

/// The address of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreAddress {
    /// The store.
    pub id: StoreId,
    /// `host:port` of its gRPC port.
    pub address: String,
}

/// The members of the placement group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The cluster.
    pub cluster: ClusterId,
    /// `host:port` of every member.
    pub addresses: Vec<String>,
    /// `host:port` of the leader, if known.
    pub leader: Option<String>,
}

/// A channel to the placement driver. Every request is safe to retry.
#[async_trait]
pub trait PdChannel: Send + Sync + 'static {
    /// The cluster's id, if the channel knows it without a request.
    #[doc(hidden)]
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// False until a member has responded at its own address. The endpoints may then be the only way in.
    #[doc(hidden)]
    fn reaches_members(&self) -> bool {
        true
    }

    /// The addresses of the placement group's members, which the channel keeps current by itself. Empty unless it
    /// [reaches them](Self::reaches_members).
    #[doc(hidden)]
    fn member_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Allocates `count` consecutive timestamps and returns the last one.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError>;

    /// Returns the range that contains `key`, if the placement driver knows it. `key` is compared bytewise with the
    /// range bounds.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError>;

    /// Returns the range before the one that contains `key`; `None` if that is the first range.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn get_prev_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError>;

    /// Returns the range with this id.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError>;

    /// Returns the first `limit` ranges (0: all) that overlap `span`, in key order.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError>;

    /// Returns the address of a store.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError>;

    /// Returns every store that has not been removed from the cluster.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError>;

    /// Returns the zone of every store that has one.
    #[doc(hidden)]
    async fn store_zones(&self) -> Result<Vec<(StoreId, String)>, ChannelError> {
        Ok(Vec::new())
    }

    /// Returns the version of TiKV that each store reports.
    #[doc(hidden)]
    async fn store_versions(&self) -> Result<Vec<String>, ChannelError> {
        Ok(Vec::new())
    }

    /// The calls for keyspaces, if this channel has them.
    #[doc(hidden)]
    fn keyspaces(&self) -> Option<&dyn KeyspaceChannel> {
        None
    }

    /// Returns the members of the placement group and the cluster id.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn members(&self) -> Result<Members, ChannelError>;

    /// Returns the GC safe point. Versions below it may have been deleted.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError>;

    /// Raises the GC safe point. Returns the current one, which may be above `ts`.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ChannelError>;

    /// Registers a service safe point: keeps the GC safe point at or below `ts` for `ttl` (whole seconds) on behalf of
    /// `service`. A zero `ttl` removes it. Returns the minimum of all service safe points. A result above `ts` means
    /// that GC has already passed `ts`, and nothing was registered.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn hold_gc_safe_point(
        &self,
        service: Bytes,
        ttl: Duration,
        ts: Timestamp,
    ) -> Result<Timestamp, ChannelError>;
}

/// A channel to one node's admin service.
#[async_trait]
pub trait AdminChannel: Send + Sync + 'static {
    /// Initialises a cluster.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn init(&self, request: admin::InitRequest) -> Result<admin::InitResponse, ChannelError>;

    /// Returns a summary of the cluster.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn status(&self) -> Result<admin::StatusResponse, ChannelError>;

    /// Lists all nodes.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn nodes(&self) -> Result<admin::NodesResponse, ChannelError>;

    /// Returns one page of ranges.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn ranges(
        &self,
        request: admin::RangesRequest,
    ) -> Result<admin::RangesResponse, ChannelError>;

    /// Returns one range.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn range(&self, id: RangeId) -> Result<admin::GetRangeResponse, ChannelError>;

    /// Splits a range.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn split(
        &self,
        request: admin::SplitRequest,
    ) -> Result<admin::SplitResponse, ChannelError>;

    /// Transfers the leadership of a range.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn transfer_leader(&self, range: RangeId, to: StoreId) -> Result<(), ChannelError>;

    /// Starts moving a replica, or reports the progress of the move.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn move_replica(
        &self,
        request: admin::MoveReplicaRequest,
    ) -> Result<admin::Progress, ChannelError>;

    /// Starts merging a range with its right neighbour, or reports the progress of the merge.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn merge(&self, request: admin::MergeRequest) -> Result<admin::Progress, ChannelError>;

    /// Starts scattering ranges, or reports the progress.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn scatter(
        &self,
        request: admin::ScatterRequest,
    ) -> Result<admin::Progress, ChannelError>;

    /// Runs a consistency check on the replicas of a range.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn verify_range(&self, id: RangeId) -> Result<admin::VerifyRangeResponse, ChannelError>;

    /// Starts moving leaders off a node, or reports the progress.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn drain(&self, request: admin::DrainRequest) -> Result<admin::Progress, ChannelError>;

    /// Starts moving all replicas off a node permanently, or reports the progress.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn decommission(
        &self,
        request: admin::DecommissionRequest,
    ) -> Result<admin::Progress, ChannelError>;

    /// Explains the placement driver's decisions.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn explain(
        &self,
        request: admin::ExplainRequest,
    ) -> Result<admin::ExplainResponse, ChannelError>;

    /// Reads cluster settings, or changes one.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn config(
        &self,
        request: admin::ConfigRequest,
    ) -> Result<admin::ConfigResponse, ChannelError>;

    /// How the node sees this client.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn who_am_i(&self) -> Result<security::WhoAmIResponse, ChannelError> {
        Err(ChannelError::refused("this channel has no security service".to_owned()))
    }

    /// Returns the security policy, after making `change` if there is one.
    ///
    /// # Errors
    /// [`ChannelError`].
    async fn security_policy(
        &self,
        _change: Option<security::change_request::Change>,
    ) -> Result<security::Policy, ChannelError> {
        Err(ChannelError::refused("this channel has no security service".to_owned()))
    }

    /// Returns the security policy for a backup.
    #[doc(hidden)]
    async fn export_policy(&self) -> Result<security::Policy, ChannelError> {
        Err(ChannelError::refused("this channel has no security service".to_owned()))
    }

    /// Restores the security policy of a backup.
    #[doc(hidden)]
    async fn import_policy(&self, _: security::ImportPolicyRequest) -> Result<(), ChannelError> {
        Err(ChannelError::refused("this channel has no security service".to_owned()))
    }

    /// Sets or removes a user's password.
    #[doc(hidden)]
    async fn set_user_password(&self, _: security::SetPasswordRequest) -> Result<(), ChannelError> {
        Err(ChannelError::refused("this channel has no security service".to_owned()))
    }
}

/// Opens channels.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Returns a connector whose calls name `cluster`, so that the nodes of any other refuse them. Without one, only
    /// key-value requests name it.
    #[doc(hidden)]
    fn for_cluster(&self, _cluster: ClusterId) -> Option<Arc<dyn Connector>> {
        None
    }

    /// Opens a channel to the store at `address`.
    ///
    /// # Errors
    /// [`ChannelError`] if the connection fails.
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError>;

    /// Opens a channel to the store at `address` through the node at `endpoint`. The default always fails.
    #[doc(hidden)]
    async fn connect_relayed(
        &self,
        _endpoint: &str,
        _address: &str,
    ) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        Err(ChannelError::refused("this connector does not relay"))
    }

    /// Called when the client begins to reach the store at `address` through an endpoint.
    #[doc(hidden)]
    fn on_relay(&self, _address: &str) {}

    /// Opens a channel to the placement driver through any node in `endpoints`.
    ///
    /// # Errors
    /// [`ChannelError`] if the connection fails.
    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError>;

    /// Opens a channel to the admin service of the node at `endpoint`.
    ///
    /// # Errors
    /// [`ChannelError`] if the connection fails.
    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError>;

    /// Opens a channel to the change feed of the node at `endpoint`.
    ///
    /// # Errors
    /// [`ChannelError`] if the connection fails. The default always fails.
    async fn connect_feed(&self, _endpoint: &str) -> Result<Arc<dyn FeedChannel>, ChannelError> {
        Err(ChannelError::Refused {
            code: cribwork_types::feed::UNSUPPORTED_CODE.to_owned(),
            message: "this connector does not support the change feed".to_owned(),
            hint: "implement `Connector::connect_feed`".to_owned(),
            retryable: false,
        })
    }

    /// Opens a channel to the `Namespaces` service of the node at `endpoint`.
    ///
    /// # Errors
    /// [`ChannelError`] if the connection fails. The default always fails, like a node without the service.
    async fn connect_namespaces(
        &self,
        _endpoint: &str,
    ) -> Result<Arc<dyn NamespaceChannel>, ChannelError> {
        Err(ChannelError::Refused {
            code: super::namespaces::UNSUPPORTED.to_owned(),
            message: "this connector does not support etcd namespaces".to_owned(),
            hint: "implement `Connector::connect_namespaces`".to_owned(),
            retryable: false,
        })
    }

    /// Finds out what runs at `endpoint`; this needs no quorum. Clients use it to reject endpoints of different
    /// clusters. The default returns [`Probed::Inconclusive`].
    async fn probe(&self, _endpoint: &str) -> Probed {
        Probed::Inconclusive
    }
}
