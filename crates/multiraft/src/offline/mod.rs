//! The `offline` layer.

pub(crate) mod compare;
pub(crate) mod log_view;
pub(crate) mod recover;
