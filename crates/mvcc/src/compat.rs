//! Deprecated names from earlier releases.

use crate::{MvccError, ReadView, TxnRecordsOutcome, TxnRecordsParams};

#[deprecated(note = "renamed to `CollectPosition`")]
pub use crate::CollectPosition as CollectPlace;
#[deprecated(note = "renamed to `RefreshPosition`")]
pub use crate::RefreshPosition as RefreshPlace;
#[deprecated(note = "renamed to `TxnRecordsOutcome`")]
pub use crate::TxnRecordsOutcome as TracesOutcome;
#[deprecated(note = "renamed to `TxnRecordsParams`")]
pub use crate::TxnRecordsParams as TracesParams;
#[deprecated(note = "renamed to `TxnWrite`")]
pub use crate::TxnWrite as Trace;

/// The former name of [`txn_records`](crate::txn_records).
///
/// # Errors
/// [`MvccError`] if the store failed.
#[deprecated(note = "renamed to `txn_records`")]
pub fn traces(
    view: &dyn ReadView,
    params: &TxnRecordsParams<'_>,
) -> Result<TxnRecordsOutcome, MvccError> {
    crate::txn_records(view, params)
}
