//! The Rust client for Cribwork, a distributed transactional key-value store.
//!
//! # Connect
//!
//! A program needs this crate and tokio. `cribwork dev` starts a local node at the address used here.
//!
//! ```no_run
//! use cribwork_client::{ClientError, Database};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), ClientError> {
//!     let db = Database::connect(["127.0.0.1:20160"]).await?;
//!     db.run(async |txn| txn.put("greeting", "hello")).await?;
//!     assert_eq!(db.read().await?.get("greeting").await?, Some("hello".into()));
//!     db.close().await;
//!     Ok(())
//! }
//! ```
//!
//! Create one [`Database`] and clone it: the clones share connections and cached routes.
//!
//! | Job | Call |
//! | --- | --- |
//! | Run a transaction, with retries and your own error type | [`Database::run`] |
//! | Read one consistent snapshot | [`Database::read`] |
//! | Scan `a..b`, a prefix or a subspace | [`Txn::scan`], [`IntoKeyRange`] |
//! | Build ordered keys | [`mod@tuple`] |
//! | Update a hot key without conflicts | [`Database::apply`] |
//! | Bound one call or transaction | [`Database::with_timeout`] |
//! | Wait for changes | [`Database::watch`]; [`feed`] to resume after a restart |
//! | Use raw keys, which have TTLs and no transactions | [`Database::raw`] |
//!
//! A database wraps a [`Client`], which has the connection options, TLS, feeds and splits. Its [`Transaction`],
//! [`Snapshot`] and [`RawClient`] take owned [`Bytes`], which saves a copy of each key and value. [`AdminClient`]
//! inspects and administers the cluster.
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
//! * `admin`, `client`, `transact`: the clients, and the retry loop.
//! * `bulk/`: the writer and the retry policy of imports, copies and restores.
//! * [`feed`]: the change feed and its cursors.
//! * [`mod@tuple`], `database/`: the API for applications.
//! * [`namespaces`]: copies etcd namespaces out of and into a cluster.
//! * `coordinator/`: a node's side of `Read`, `Commit` and `Apply`.
//! * `compat`: deprecated names.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod admin;
#[doc(hidden)]
pub mod bulk;
mod channel;
mod client;
mod compat;
#[doc(hidden)]
pub mod coordinator;
mod database;
mod error;
pub mod feed;
mod keyspaces;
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
pub mod tuple;
mod txn;
mod validate;

pub use admin::AdminClient;
pub use bytes::Bytes;
pub use channel::{
    AdminChannel, ChannelError, Command, CommandResponse, Connector, Dial, FeedChannel,
    FollowStream, GrpcConnector, Members, NamespaceChannel, PdChannel, Probed, RangeLocation,
    StoreAddress, StoreChannel, UnaryRequest, UnaryResponse,
};
#[doc(hidden)]
pub use channel::{KeyspaceChannel, OwnNode};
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
pub use database::{Database, IntoKeyRange, RawKv, ReadTxn, Scan, Txn, Watch};
pub use error::{ClientError, Conflict, Wait};
pub use keyspaces::KeyspaceInfo;
pub use options::ClientOptions;
pub use raw::{CasOutcome, Checksum, RawClient, RawPagedScan, RawRow};
pub use routing::pages::KvPair;
pub use transact::{TransactOptions, Transacted};
pub use txn::{
    Applied, Isolation, KeyState, LogEntry, Mode, OneShot, PagedScan, Progress, ReadFrom,
    ServiceSafePoint, Snapshot, Transaction, TransactionOptions, TxnRecordScan, TxnRecords, Unmet,
};

/// The protobuf messages that appear in this crate's API, such as the responses of [`AdminClient`].
pub mod proto {
    pub use cribwork_proto::cribwork::{admin, feed, namespaces, security, txn};
    #[doc(hidden)]
    pub use cribwork_proto::cribwork::{backups, keyspaces};
    #[doc(hidden)]
    pub use cribwork_proto::keyspacepb;
    pub use cribwork_proto::kvrpcpb;
}
