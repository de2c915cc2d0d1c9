//! The raw API's data: plain keys and unversioned values with an optional expiry.
//!
//! The caller passes the time as `now_ms`, in Unix milliseconds on the leader's clock. Every function treats an expired
//! value as absent, even before garbage collection deletes it.
//!
//! - `value`: the stored format.
//! - `ops`: get, scan and compare-and-swap.
//! - `checksum`: checksums over spans.
//! - `expired`: the scan for expired values.

mod checksum;
mod expired;
mod ops;
mod value;

pub use checksum::{RawChecksum, raw_checksum};
#[doc(hidden)]
pub use expired::expired_rows_in;
pub use expired::{ExpiredRow, ExpiredRows, expired_rows};
pub use ops::{
    CasOutcome, CasParams, RawScanOptions, raw_cas, raw_cf, raw_get, raw_scan, raw_scan_within,
    raw_ttl_left_s,
};
pub use value::{RawValue, expiry_ms};
