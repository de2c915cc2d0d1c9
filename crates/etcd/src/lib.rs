//! The etcd v3 API. One range of a namespace, its *head*, orders all writes. See `docs/contributing/design/etcd.md`.
//!
//! ```text
//!  client --> api --> route --Relay--> head: the sequencer, lease reads --changes--> hub --Tail--> hub of each node
//!              |                                                                                    |
//!              +----- log: values and old changes, from this store or a segment's leader <------- watch
//! ```
//!
//! Modules, lowest first:
//! * `metrics`, `parts`, `errors`: the metrics, the dependencies, and conversions of errors.
//! * `admission`, `reply_memory`: the lanes, deadlines and memory of calls.
//! * `traffic`: the metrics of one namespace.
//! * `intervals`: a map of intervals that finds those that contain a key.
//! * `account_cache`: this node's copy of a namespace's users.
//! * `hub`: the recent changes of a namespace on this node.
//! * `route/`: sending a call to the leader of a range.
//! * `members`: the names and ports of other nodes.
//! * `log/`: reading and deleting log rows, wherever they are.
//! * `head/`: what the leader of a head does.
//! * `client/`: a namespace as one caller on this node uses it.
//! * `watch/`: one stream of watchers.
//! * `api/`, `service`: the gRPC services.

#![forbid(unsafe_code)]

mod account_cache;
mod admission;
mod api;
mod client;
mod errors;
mod head;
mod hub;
mod intervals;
mod log;
mod members;
mod metrics;
mod parts;
mod reply_memory;
mod route;
mod service;
#[cfg(test)]
mod tests;
mod traffic;
mod watch;

pub use api::{CLUSTER_VERSION, EtcdApi, MESSAGE_BYTES_MAX, NamespacesApi, RelayApi, VERSION};
#[doc(hidden)]
pub use client::{Credentials, Freshness, NamespaceUser, Users};
#[doc(hidden)]
pub use cribwork_namespace::RequestLimits;
pub use metrics::EtcdMetrics;
#[doc(hidden)]
pub use parts::MemberSettings;
pub use parts::{Elections, EtcdParts, Settings, Splitter};
pub use service::EtcdService;
#[doc(hidden)]
pub use traffic::Traffic;
