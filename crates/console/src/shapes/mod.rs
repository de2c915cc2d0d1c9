//! The JSON documents that the command line and the API share. Scripts rely on them: fields may be added, but never
//! renamed or removed.
//!
//! The parameter `I` is the type of ids and timestamps: `u64` on the command line, and [`Id`] in the API.

mod cluster;
mod escape;
mod explain;
mod feed;
mod id;
mod keys;
mod load;
mod open_txns;
mod rights;
mod txn;

#[doc(hidden)]
pub use cluster::Encryption;
pub use cluster::{Node, ProblemRow, Range, Replica, Setting, Status, Transferred};
pub use escape::{as_argument, escaped, escaped_lines, hex, is_control};
pub use explain::{Candidate, Decision, Explanation};
pub use feed::cursor_state;
pub use id::Id;
pub(crate) use keys::tuple_bound;
pub use keys::{only_key, parse_bound, plain, plain_bound, plain_key, with_prefix};
pub use load::{Busiest, BusyRangeRow, HotKeyRow, SenderRow};
pub use open_txns::OpenTxn;
pub use rights::{RightRow, RoleRow, UserRow, auth_name};
pub use txn::{LockRow, RecordRow, TxnReport, TxnScan, seconds};
