//! The `format` layer.

pub(crate) mod command;
pub(crate) mod conditional_delete;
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
