//! Deprecated names, kept so that existing programs still compile.

use cribwork_types::{KeyRange, Timestamp};

#[deprecated(note = "renamed to `CommandResponse`")]
pub use crate::channel::CommandResponse as Answer;
#[deprecated(note = "renamed to `RangeLocation`")]
pub use crate::channel::RangeLocation as Placed;
#[deprecated(note = "renamed to `UnaryResponse`")]
pub use crate::channel::UnaryResponse as UnaryAnswer;
#[deprecated(note = "renamed to `RawPagedScan`")]
pub use crate::raw::RawPagedScan as RawWalk;
#[deprecated(note = "renamed to `PagedScan`")]
pub use crate::txn::PagedScan as RowsWalk;
#[deprecated(note = "renamed to `ServiceSafePoint`")]
pub use crate::txn::ServiceSafePoint as KeptVersions;
#[deprecated(note = "renamed to `TxnRecordScan`")]
pub use crate::txn::TxnRecordScan as TracesWalk;
#[deprecated(note = "renamed to `TxnRecords`")]
pub use crate::txn::TxnRecords as Traces;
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
