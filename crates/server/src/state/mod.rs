//! The state that a node's services and tasks share.
//!
//! - `running_store`: the components that exist once the node is a member of a cluster.
//! - `gates`: slots for the gRPC services that start then.
//! - `monitor`: what the node has observed about its peers and followers.
//! - `history`, `history_file`, `inspect`: time series and events, for the console.
//! - `node_state`: all of the above, with the settings, the engine and the addresses.

mod gates;
mod history;
mod history_file;
mod inspect;
mod monitor;
mod node_state;
mod running_store;

pub(crate) use gates::Gates;
pub(crate) use history::Reading;
pub(crate) use inspect::{CachedInspection, InspectState};
pub(crate) use monitor::{ClusterFigures, MonitorState, PeerChange};
pub use node_state::FatalHook;
pub(crate) use node_state::{NodeState, is_leaderless};
pub(crate) use running_store::{DetachableSender, RunningSlot, RunningStore};
