//! Test doubles shared by the workspace. Only tests depend on it.
//!
//! | A test needs | Use |
//! |---|---|
//! | tokio's tasks and clock, real or paused | [`TestRuntime`] |
//! | a clock that moves only when the test sets it | [`ManualRuntime`] |
//! | a real node whose wall clock jumps, or whose timers fire early | [`ClockOverride`] |
//! | seeded random numbers | [`SplitMix64`] |
//! | a port that no outgoing connection takes | [`free_address`] |
//! | to wait for a condition | [`wait_until`], [`wait_for`], [`wait_until_blocking`] |
//! | threads that run in many orders | `threads::explore` |
//! | an engine that fails, blocks or counts | `cribwork_engine::testing::HookedEngine` |
//!
//! The engine wrapper is in the engine crate, so that this crate does not link RocksDB.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "this crate implements the clocks and tasks of tests"
)]

mod clock_override;
mod manual_runtime;
mod ports;
mod random;
mod test_runtime;
#[doc(hidden)]
pub mod threads;
mod wait;

pub use clock_override::ClockOverride;
pub use cribwork_types::SplitMix64;
pub use manual_runtime::ManualRuntime;
pub use ports::free_address;
pub use test_runtime::{TestRuntime, TestRuntimeOptions};
pub use wait::{WAIT_TIMEOUT, wait_for, wait_until, wait_until_blocking, wait_until_within};
