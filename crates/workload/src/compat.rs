//! Deprecated names of renamed public items.

/// The former name of `TransactionSettings`.
#[deprecated(note = "renamed to `TransactionSettings`")]
pub type Terms = crate::report::TransactionSettings;
