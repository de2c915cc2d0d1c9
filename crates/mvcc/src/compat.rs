//! Deprecated names from earlier releases.

use crate::{MvccError, ReadView, TxnRecordsOutcome, TxnRecordsParams};

/// The former name of `CollectPosition`.
#[deprecated(note = "renamed to `CollectPosition`")]
pub type CollectPlace = crate::CollectPosition;
/// The former name of `RefreshPosition`.
#[deprecated(note = "renamed to `RefreshPosition`")]
pub type RefreshPlace = crate::RefreshPosition;
/// The former name of `TxnRecordsOutcome`.
#[deprecated(note = "renamed to `TxnRecordsOutcome`")]
pub type TracesOutcome = TxnRecordsOutcome;
/// The former name of `TxnRecordsParams`.
#[deprecated(note = "renamed to `TxnRecordsParams`")]
pub type TracesParams<'a> = TxnRecordsParams<'a>;
/// The former name of `TxnWrite`.
#[deprecated(note = "renamed to `TxnWrite`")]
pub type Trace = crate::TxnWrite;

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
