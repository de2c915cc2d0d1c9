//! The `apply` layer.

pub(crate) mod consistency_check;
pub(crate) mod destroy;
pub(crate) mod task;
