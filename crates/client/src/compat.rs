//! Deprecated names, kept so that existing programs still compile.

use cribwork_types::{KeyRange, Timestamp};

/// The former name of `CommandResponse`.
#[deprecated(note = "renamed to `CommandResponse`")]
pub type Answer = crate::channel::CommandResponse;
/// The former name of `RangeLocation`.
#[deprecated(note = "renamed to `RangeLocation`")]
pub type Placed = crate::channel::RangeLocation;
#[deprecated(note = "renamed to `UnaryResponse`")]
pub use crate::channel::UnaryResponse as UnaryAnswer;
/// The former name of `RawPagedScan`.
#[deprecated(note = "renamed to `RawPagedScan`")]
pub type RawWalk = RawPagedScan;
/// The former name of `PagedScan`.
#[deprecated(note = "renamed to `PagedScan`")]
pub type RowsWalk = PagedScan;
/// The former name of `ServiceSafePoint`.
#[deprecated(note = "renamed to `ServiceSafePoint`")]
pub type KeptVersions = crate::txn::ServiceSafePoint;
/// The former name of `TxnRecordScan`.
#[deprecated(note = "renamed to `TxnRecordScan`")]
pub type TracesWalk = TxnRecordScan;
/// The former name of `TxnRecords`.
#[deprecated(note = "renamed to `TxnRecords`")]
pub type Traces = crate::txn::TxnRecords;
use crate::{Client, PagedScan, RawClient, RawPagedScan, Snapshot, Transaction, TxnRecordScan};

impl Client {
    /// The old name of [`Self::wait_for_cleanup`].
    #[deprecated(note = "renamed to `wait_for_cleanup`")]
    pub async fn settled(&self) {
        self.wait_for_cleanup().await;
    }

    /// The old name of [`Self::txn_records`].
    #[deprecated(note = "renamed to `txn_records`")]
    pub fn traces(&self, start_ts: Timestamp, keys: &KeyRange) -> TxnRecordScan {
        self.txn_records(start_ts, keys)
    }
}

impl RawClient {
    /// The old name of [`Self::scan_pages`].
    #[deprecated(note = "renamed to `scan_pages`")]
    pub fn walk(&self, span: KeyRange) -> RawPagedScan {
        self.scan_pages(span)
    }

    /// The old name of [`Self::reverse_scan_pages`].
    #[deprecated(note = "renamed to `reverse_scan_pages`")]
    pub fn reverse_walk(&self, span: KeyRange) -> RawPagedScan {
        self.reverse_scan_pages(span)
    }
}

impl Snapshot {
    /// The old name of [`Self::scan_pages`].
    #[deprecated(note = "renamed to `scan_pages`")]
    pub fn walk(&self, span: KeyRange) -> PagedScan {
        self.scan_pages(span)
    }

    /// The old name of [`Self::reverse_scan_pages`].
    #[deprecated(note = "renamed to `reverse_scan_pages`")]
    pub fn reverse_walk(&self, span: KeyRange) -> PagedScan {
        self.reverse_scan_pages(span)
    }
}

impl Transaction {
    /// The old name of [`Self::scan_pages`].
    #[deprecated(note = "renamed to `scan_pages`")]
    pub fn walk(&self, span: KeyRange) -> PagedScan {
        self.scan_pages(span)
    }
}
