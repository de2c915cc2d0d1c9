//! Per-request limits, shared by client and server. Exceeding a limit returns a typed error, never a truncated
//! response.

/// Maximum user key length, in bytes. Matches TiKV's default `max-key-size`.
pub const KEY_BYTES_MAX: usize = 8 * 1024;
/// Maximum value length, in bytes.
pub const VALUE_BYTES_MAX: usize = 6 * 1024 * 1024;
/// Maximum size of a command in a Raft log, in bytes. Matches TiKV's `raft-entry-max-size`.
pub const ENTRY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of keys or pairs in one request.
pub const BATCH_KEYS_MAX: usize = 64 * 1024;
/// Maximum number of split keys in one request.
pub const SPLIT_KEYS_MAX: usize = 1024;
/// Maximum `limit` of a raw scan; a larger one is rejected. TiKV's clients request at most 10240.
pub const SCAN_LIMIT_MAX: u32 = 10_240;
/// Maximum size of a gRPC message that a node decodes, in bytes: an entry plus framing.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum length of a value that is inlined in lock and write records instead of stored in the `default` column
/// family, in bytes.
pub const SHORT_VALUE_BYTES_MAX: usize = 255;
/// Maximum number of distinct keys in a one-shot transaction.
#[doc(hidden)]
pub const ONE_SHOT_KEYS_MAX: usize = 256;
/// Maximum number of conditions and changes in a one-shot transaction.
#[doc(hidden)]
pub const ONE_SHOT_OPERATIONS_MAX: usize = 1024;
/// Maximum size of a one-shot transaction, in bytes: its distinct keys, and the values that it puts or compares. The
/// values that one range returns have the same limit.
#[doc(hidden)]
pub const ONE_SHOT_BYTES_MAX: usize = 1024 * 1024;

/// Maximum size of a one-shot transaction's part that has a single key, in bytes.
#[doc(hidden)]
pub const STEP_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX;

/// Most keys in a `Read`, most changes in a `Commit`, and most keys and spans that a `Commit` has read.
#[doc(hidden)]
pub const COORDINATED_KEYS_MAX: usize = 10_000;
/// Most scans in a `Read`.
#[doc(hidden)]
pub const COORDINATED_SCANS_MAX: usize = 256;
/// Largest `Read` or `Commit` request, in bytes.
#[doc(hidden)]
pub const COORDINATED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A `Read` response ends before the row that would take it over this many bytes, unless that is its first.
#[doc(hidden)]
pub const READ_PAGE_BYTES: usize = 1024 * 1024;
/// The longest time to live of a transactional value, in milliseconds: ten years.
#[doc(hidden)]
pub const TTL_MS_MAX: u64 = 3653 * 24 * 60 * 60 * 1000;
/// The longest wait of one `Wait` call. A store forgets a waiter soon after this.
#[doc(hidden)]
pub const WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(120);
/// The longest time for which younger writers wait for one run of a transaction that keeps losing conflicts.
#[doc(hidden)]
pub const RESERVATION_LIFE_MAX: std::time::Duration = std::time::Duration::from_secs(5);
/// The reason given to a transaction that has to release its locks before it waits for a reservation.
#[doc(hidden)]
pub const KEYS_RESERVED: &str = "an older transaction has reserved one of its keys";
/// The default of the cluster setting `slow_request`, in milliseconds. A slower request is logged, not refused.
pub const SLOW_REQUEST_MS: u64 = 500;

/// Prefix of a key error's text when retrying the same request cannot succeed.
pub const REFUSED: &str = "refused: ";
/// Follows [`REFUSED`] when the response would be too large. A request for less data succeeds.
pub const ANSWER_TOO_LARGE: &str = "the answer would exceed ";
/// Starts a key error's text if keys were destroyed after the transaction began. The timestamp of that follows.
#[doc(hidden)]
pub const KEYS_DESTROYED: &str =
    "CW-TXN-TOO-OLD: keys of the transaction or snapshot were destroyed after it began, at ";
/// The reason given when a node can never determine the outcome of a transactional request.
pub const RECORD_GONE: &str = "its record may be collected as garbage";
