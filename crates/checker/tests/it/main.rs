//! Tests of the public API: explicit histories, and simulated ones with injected errors.

#![allow(clippy::unwrap_used, reason = "the lint exempts test functions but not their helpers")]

mod acknowledged;
mod adya_agrees;
mod append;
mod format;
mod isolation;
mod linearizable;
mod lines;
mod observations;
mod registers;
mod replay;
mod rng;
mod run;
mod second_opinion;
mod store;
