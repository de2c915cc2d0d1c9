//! Tests of the crate from outside: scripted scenarios, a model, and the cost of reads.

// The lint exempts test functions but not their helpers.
#![allow(clippy::unwrap_used)]

mod collect;
mod cost;
mod expiry;
mod logs;
mod model;
mod one_shot;
mod rules;
mod script;
mod script_text;
