//! The `format` layer.

pub(crate) mod command;
pub(crate) mod conditional_delete;
#[cfg(test)]
pub(crate) mod fuzz;
pub(crate) mod initial_state;
pub(crate) mod keys;
pub(crate) mod log_id;
pub(crate) mod records;
