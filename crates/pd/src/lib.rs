//! The placement driver.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

pub mod admin;
pub mod pd;
pub mod place;
