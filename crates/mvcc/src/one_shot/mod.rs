//! One-shot transactions: conditions and changes that a leader evaluates on the newest versions of their keys. They
//! leave ordinary locks and records. See `docs/contributing/design/one-shot.md`.
//!
//! - `step`: the conditions and changes of one key.
//! - `log`: the entries that a step appends.
//! - `key_state`: one key during the evaluation of a group.
//! - `evaluate`: turns a group of transactions into one batch.

mod evaluate;
mod key_state;
mod log;
mod step;

pub use evaluate::{Evaluation, OneShot, Outcome, Protocol, Repeatable, evaluate, evaluate_with};
pub use log::EntryKeys;
pub use step::{Change, Condition, Reason, State, Step};

pub use crate::record::receipt::Receipt;
