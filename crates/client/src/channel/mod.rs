//! The transport: how one request reaches one node. Routing and retries across ranges are in `routing`.
//!
//! * `traits`: [`Connector`] and the channels to a store, the placement driver and the admin service.
//! * `feed`: the channel to the change feed.
//! * `namespaces`: the channel to the etcd namespaces.
//! * `keyspace/`: channels that work inside one keyspace.
//! * `region`: converts the regions that servers send.
//! * `endpoints`: checks that all endpoints belong to one cluster.
//! * `health_probe`: tells a slow response from an unresponsive server, and both from a slow link.
//! * `grpc/`: the gRPC implementation of the traits.

pub(crate) mod endpoints;
mod feed;
mod grpc;
pub(crate) mod health_probe;
pub(crate) mod keyspace;
pub(crate) mod namespaces;
pub(crate) mod region;
mod traits;

pub use endpoints::Probed;
pub use feed::{FeedChannel, FollowStream};
pub use grpc::own::OwnNode;
pub use grpc::{Dial, GrpcConnector};
#[doc(hidden)]
pub use keyspace::KeyspaceChannel;
pub use namespaces::NamespaceChannel;
pub use traits::{
    AdminChannel, ChannelError, Command, CommandResponse, Connector, Members, PdChannel,
    RangeLocation, StoreAddress, StoreChannel, UnaryRequest, UnaryResponse,
};
pub(crate) use traits::{DENIED, FOREIGN_POSITION, is_connection_code};
