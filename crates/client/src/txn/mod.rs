//! Transactions as Percolator and TiKV do them: writes are
//! buffered until commit, locked at every key (prewrite), and become visible with the commit record
//! of one of them, the primary. Where the stores can decide that the transaction is committed, the record is
//! not waited for (`commit`). Readers and writers that meet a lock find out from its primary
//! what became of the transaction and finish it (`resolve`). Serializable ones look at what they have read once
//! more before they commit (`refresh`). What a transaction has left behind can be looked for (`traces`). What is read
//! for hours has to be kept from garbage collection (`keep`).

mod alive;
mod buffer;
mod commit;
mod finish;
mod keep;
mod limits;
mod locks;
mod options;
mod outcome;
mod prewrite;
mod progress;
mod reads;
mod refresh;
mod resolve;
mod snapshot;
mod traces;
mod transact;
mod transaction;
mod under_way;
mod walk;

pub use keep::KeptVersions;
pub use options::{Isolation, Mode, TransactionOptions};
pub use progress::Progress;
pub(crate) use resolve::StatusCache;
pub use snapshot::{ReadFrom, Snapshot};
pub use traces::{Traces, TracesWalk};
pub use transact::{TransactOptions, Transacted};
pub use transaction::Transaction;
pub use walk::RowsWalk;
