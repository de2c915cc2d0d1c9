//! Tools that read stopped stores. No other folder imports them.
//!
//! * [`compare`]: checks that the replicas of each range hold the same data.
//! * [`recover`]: plans loss-of-quorum recovery.
//! * [`log_view`]: shows Raft logs as they are on disk.

pub(crate) mod compare;
pub(crate) mod log_view;
pub(crate) mod recover;
