//! The Rust client for Cribwork, a distributed transactional key-value store.
//!
//! # Connect
//!
//! A program needs this crate and tokio. `cribwork dev` starts a local node at the address used here.
//!
//! ```no_run
//! use cribwork_client::{Client, ClientError};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), ClientError> {
//!     let client = Client::connect_to(["127.0.0.1:20160"]).await?;
//!     client.raw().put("greeting", "hello").await?;
//!     assert_eq!(client.raw().get("greeting").await?, Some("hello".into()));
//!     Ok(())
//! }
//! ```
//!
//! Create one [`Client`] and clone it: the clones share connections and cached routes.
//! [`Client::connect_with_options`] sets timeouts, and [`AdminClient`] inspects and administers the cluster.
//!
//! # Raw keys
//!
//! [`Client::raw`] reads and writes without transactions. Keys and values are [`Bytes`]; arguments accept anything
//! that converts to it, such as `String`, `Vec<u8>` and `&'static str`. A [`KeyRange`] excludes its end.
//!
//! ```no_run
//! # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
//! use cribwork_client::KeyRange;
//!
//! let raw = client.raw();
//! raw.batch_put([("user/1", "Ada"), ("user/2", "Grace")]).await?;
//! for (key, value) in raw.scan(KeyRange::new("user/", "user0"), 100).await? {
//!     println!("{key:?} = {value:?}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Transactions
//!
//! [`Client::transact`] runs a closure in a transaction, commits it, and retries after a conflict. Transactional keys
//! are separate from raw keys.
//!
//! ```no_run
//! # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
//! client
//!     .transact(Default::default(), |txn| async move {
//!         let value = txn.get("from").await?.unwrap_or_default();
//!         txn.delete("from")?;
//!         txn.put("to", value)
//!     })
//!     .await?;
//! // Before the program exits, let the commit release its last locks.
//! client.wait_for_cleanup().await;
//! # Ok(())
//! # }
//! ```
//!
//! The default is an optimistic transaction with snapshot isolation. [`TransactionOptions`] selects pessimistic locking
//! or serializable isolation. [`Client::begin`] returns a transaction that you commit yourself, and
//! [`Client::snapshot`] reads at a fixed timestamp.
//!
//! [`Client::apply`] runs a [`OneShot`] transaction: conditions and changes that the servers evaluate, with no read
//! beforehand. It suits counters, transfers and other hot keys.
//!
//! # Errors
//!
//! The client retries through leader changes, splits and node failures until [`ClientOptions::timeout`]. It never
//! retries a write that may have taken effect, unless the retry is idempotent. If it cannot determine the outcome of a
//! write, it returns [`ClientError::Unknown`]: read the data before writing again. Any other error means that the write
//! had no effect, except that a raw write of many keys may have been applied in part. [`CodedError`] gives each error a
//! stable code and a hint.
//!
//! # Custom runtimes and transports
//!
//! [`Client::connect`] takes its clock, randomness and tasks from a [`Runtime`] that you supply.
//! [`Client::connect_with`] also takes a [`Connector`], which is how `cribwork-embedded` calls a node in the same
//! process.
//!
//! # Source layout
//!
//! The client speaks TiKV's wire protocol: `pdpb.PD` for routes and timestamps, `tikvpb.Tikv` for data. The modules,
//! lowest first:
//!
//! * `channel/`: the transport traits and gRPC.
//! * `error`, `options`, `validate`, `runtime`: errors, settings, argument checks, the default runtime.
//! * `routing/`: routes, retries, timestamps and paging.
//! * `raw/`, `txn/`: the two data APIs.
//! * `admin`, `client`, `transact`: the entry points.
//! * [`feed`]: the change feed and its cursors.
//! * [`namespaces`]: copies etcd namespaces out of and into a cluster.
//! * `compat`: deprecated names.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod admin;
mod channel;
mod client;
mod compat;
mod error;
pub mod feed;
pub mod namespaces;
mod options;
mod raw;
mod routing;
mod runtime;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
pub mod tls;
mod transact;
mod txn;
mod validate;

pub use admin::AdminClient;
pub use bytes::Bytes;
pub use channel::{
    AdminChannel, ChannelError, Command, CommandResponse, Connector, Dial, FeedChannel,
    FollowStream, GrpcConnector, Members, NamespaceChannel, PdChannel, Probed, RangeLocation,
    StoreAddress, StoreChannel, UnaryRequest, UnaryResponse,
};
pub use client::Client;
#[allow(deprecated, reason = "released names")]
pub use compat::{
    Answer, KeptVersions, Placed, RawWalk, RowsWalk, Traces, TracesWalk, UnaryAnswer,
};
pub use cribwork_runtime::TokioRuntime;
pub use cribwork_types::{
    BoxFuture, ClusterId, CodedError, KeyRange, RangeDescriptor, RangeEpoch, RangeId,
    ReplicaDescriptor, ReplicaId, ReplicaRole, Runtime, StoreId, Timestamp, key, limits,
};
pub use error::{ClientError, Conflict, Wait};
pub use options::ClientOptions;
pub use raw::{CasOutcome, Checksum, RawClient, RawPagedScan, RawRow};
pub use routing::pages::KvPair;
pub use transact::{TransactOptions, Transacted};
pub use txn::{
    Applied, Isolation, KeyState, Mode, OneShot, PagedScan, Progress, ReadFrom, ServiceSafePoint,
    Snapshot, Transaction, TransactionOptions, TxnRecordScan, TxnRecords, Unmet,
};

/// The protobuf messages that appear in this crate's API, such as the responses of [`AdminClient`].
pub mod proto {
    #[doc(hidden)]
    pub use cribwork_proto::cribwork::backups;
    pub use cribwork_proto::cribwork::{admin, feed, namespaces, security, txn};
    pub use cribwork_proto::kvrpcpb;
}
