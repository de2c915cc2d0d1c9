//! The `pdpb.PD` service, which TiKV's clients call, and the internal KV client that is built on it.
//!
//! Every node serves `pdpb.PD`. Calls that need the placement tables are forwarded to the placement leader. The
//! receiving node serves the others itself.
//!
//! | File | Role |
//! |---|---|
//! | `responses` | Builds responses from the leader's state |
//! | `gc` | PD's GC state calls |
//! | `service` | The gRPC service: cluster id check and forwarding |
//! | `kv_client` | Sends key-value requests from this node to the leader of any range |
//! | `txn_status` | Checks the status of a transaction at its primary key |
//! | `backups` | The `Backups` service |
//! | `cursors` | The `Cursors` service of the change feed |
//! | `keyspaces` | Creates, lists and deletes keyspaces |
//! | `splits` | `SplitRegions` |
//! | `etcd` | The few etcd calls that client-go makes |

mod backups;
mod cursors;
pub(crate) mod etcd;
#[cfg(test)]
mod fuzz;
mod gc;
mod keyspaces;
mod kv_client;
mod lookups;
mod range_leader;
mod responses;
mod service;
mod split_bound;
mod splits;
#[cfg(test)]
mod tests;
mod txn_status;

pub use cursors::CursorService;
pub use keyspaces::KeyspaceService;
pub use kv_client::{InternalKvClient, Located, Route};
pub use range_leader::{InternalRequest, RangeLeader};
pub use service::PdService;
pub use split_bound::check_split_bound;
pub use txn_status::TxnStatus;
