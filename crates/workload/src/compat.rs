//! Deprecated names of renamed public items.

#[deprecated(note = "renamed to `TransactionSettings`")]
pub use crate::report::TransactionSettings as Terms;
