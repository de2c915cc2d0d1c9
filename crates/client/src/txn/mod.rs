//! The transactional API: Percolator, as TiKV implements it.
//!
//! A transaction buffers its writes. Its commit locks every key (prewrite), then writes the commit record of one key,
//! the primary, which makes all writes visible. With 1PC or async commit, the prewrites themselves are the commit
//! point. A reader or writer that encounters a lock checks the status of its primary and resolves it.
//!
//! * `transaction`, `options`, `buffer`: the [`Transaction`] handle, its options and its write buffer.
//! * `snapshot`, `paged_scan`: reads at one timestamp, including follower reads.
//! * `read_locks`: how those reads get past locks.
//! * `read_ts`: the checks of a timestamp that the caller of a node has chosen.
//! * `pessimistic`: pessimistic locks.
//! * `commit`, `prewrite`: two-phase commit, 1PC and async commit.
//! * `history`: refuses a commit after a rollback of all disks.
//! * `one_shot`: transactions that the ranges' leaders evaluate.
//! * `read_set`, `refresh`: validation of the reads of serializable transactions.
//! * `reservation`: gives a transaction that keeps losing its turn.
//! * `outcome`: the outcome of a commit whose response was lost.
//! * `finish`: background commit of secondaries, and rollback.
//! * `detached_commit`: keeps a commit running if its caller drops it.
//! * `resolve`: resolution of other transactions' locks.
//! * `ttl_heartbeat`: keeps the primary lock alive.
//! * `limits`, `progress`: the time limits and the progress of a commit.
//! * `service_safe_point`: protects long-lived snapshots from garbage collection.
//! * `appends`: the commit of a transaction that appends to logs.
//! * `wait`: waits until something that was read changes.
//! * `records`: finds the locks and MVCC records of one transaction.

mod appends;
mod buffer;
mod commit;
mod detached_commit;
mod finish;
mod history;
pub(crate) mod limits;
pub(crate) mod one_shot;
mod options;
mod outcome;
mod paged_scan;
mod pessimistic;
mod prewrite;
mod progress;
mod read_locks;
pub(crate) mod read_set;
pub(crate) mod read_ts;
mod records;
mod refresh;
pub(crate) mod reservation;
mod resolve;
mod service_safe_point;
mod snapshot;
mod transaction;
mod ttl_heartbeat;
pub(crate) mod wait;

pub use appends::LogEntry;
pub(crate) use one_shot::apply;
pub use one_shot::{Applied, KeyState, OneShot, Unmet};
pub use options::{Isolation, Mode, TransactionOptions};
pub use paged_scan::PagedScan;
pub use progress::Progress;
pub use records::{TxnRecordScan, TxnRecords};
pub use service_safe_point::ServiceSafePoint;
pub(crate) use snapshot::Found;
pub use snapshot::{ReadFrom, Snapshot};
pub use transaction::Transaction;
