//! The `lease` layer.

pub(crate) mod fortification;
pub(crate) mod liveness;
pub(crate) mod quorum;
pub(crate) mod support;
