//! The `context` layer.

pub(crate) mod disk_usage;
pub(crate) mod election_limiter;
pub(crate) mod group_commit;
pub(crate) mod pending_rpcs;
pub(crate) mod rate_limiter;
pub(crate) mod scan;
