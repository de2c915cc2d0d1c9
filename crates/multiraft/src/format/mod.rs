//! The bytes that this crate writes to disk and sends to peers.
//!
//! * [`keys`]: keys of the `raft` and `state` column families.
//! * [`log_id`]: log ids and hard state.
//! * [`records`]: log entries, replica records and applied records.
//! * [`membership`]: how a Raft membership maps to a range descriptor.
//! * [`command`], [`conditional_delete`]: the commands inside a log entry.
//! * [`destroyed`]: the record of a range's destroyed history.
//! * [`initial_state`]: what is written for a new replica.
//! * [`tombstone`]: what remains of a destroyed replica.
//! * [`kind`], [`message`], [`leader_hint`]: message kinds, vote messages and leader discovery messages.

pub(crate) mod command;
pub(crate) mod conditional_delete;
pub(crate) mod destroyed;
#[cfg(test)]
pub(crate) mod fuzz;
pub(crate) mod initial_state;
pub(crate) mod keys;
pub(crate) mod kind;
pub(crate) mod leader_hint;
pub(crate) mod log_id;
pub(crate) mod membership;
pub(crate) mod message;
pub(crate) mod records;
pub(crate) mod tombstone;
