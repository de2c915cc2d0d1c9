//! The limits of requests and of a namespace.

use cribwork_types::quirk::{Quirk, at_work};

/// Maximum length of a key: what is left of the longest stored key.
pub const KEY_BYTES_MAX: usize = 8128;
/// The default limit on the size of a request that may write, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The default limit on each list of a transaction, including the longest lists of those around it, as in etcd.
pub const OPERATIONS_MAX: usize = 128;
/// Maximum depth of nested transactions.
pub const NESTING_MAX: usize = 16;
/// Maximum number of comparisons and operations in a request, at all depths, unless three full lists have more.
pub const OPERATIONS_IN_ALL_MAX: usize = 16 * 1024;
/// Maximum size of the rows that one `DeleteRange`, or one step of a revocation, holds in memory and writes.
pub const DELETION_BYTES_MAX: usize = 256 << 20;
/// Maximum size of the values that one request keeps with `ignore_value`. It writes each of them again.
pub const REWRITTEN_BYTES_MAX: usize = 32 << 20;
/// A transaction fails if it has more to do after scanning this many rows. Each KiB of a value that it reads is a row.
pub const READ_COST_MAX: usize = 2_000_000;
/// Maximum number of leases.
pub const LEASES_MAX: u64 = 1_000_000;
/// A shorter time to live is raised to this many seconds, as in etcd.
pub const TTL_MIN: i64 = 2;
/// Maximum time to live, in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;
/// Maximum size of a namespace's users and roles. They are one row.
pub(crate) const ACCOUNTS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of alarms that clients have raised.
pub(crate) const ALARMS_MAX: usize = 128;
/// Maximum number of holds.
pub const HOLDS_MAX: usize = 64;
/// A hold with at most this time left is *brief*. A running backup renews such a hold, and a chain's lasts longer.
pub(crate) const BRIEF_HOLD_MS_MAX: u64 = 60 * 60 * 1000;
/// Maximum length of the name of a hold, or the id of an import.
pub const LABEL_BYTES_MAX: usize = 256;
/// Maximum number of pairs and leases in one step of an import.
pub const LOAD_ROWS_MAX: usize = 4096;
/// Maximum size of such a step: a full page and one pair more. A single pair may be larger.
pub const LOAD_BYTES_MAX: usize = 4 << 20;
/// The highest revision that an import may set. The keys of log rows have 56 bits for it.
pub const IMPORTED_REVISION_MAX: i64 = 1 << 55;
/// What a pair or a change takes in memory, besides its key and value.
pub const PAIR_OVERHEAD_BYTES: usize = 128;

/// The size at which a page of pairs, changes or values ends.
pub fn page_bytes() -> usize {
    if at_work(Quirk::SmallFeedWindow) { 3 * PAIR_OVERHEAD_BYTES } else { 2 << 20 }
}

/// From this many keys on, a deletion is packed, and a count is worth keeping.
#[doc(hidden)]
pub fn many_keys() -> usize {
    if at_work(Quirk::SmallJournal) { 2 } else { 1024 }
}
