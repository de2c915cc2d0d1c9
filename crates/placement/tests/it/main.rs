//! Black-box tests of the schedulers: text scenarios, single steps, and simulations that must converge.

// The lint exempts test functions but not their helpers.
#![allow(clippy::unwrap_used)]

mod copysets;
mod drains;
mod growth;
mod heads;
mod hot;
mod inconsistent;
mod joins;
mod large;
mod merges;
mod model;
mod restarts;
mod rules;
mod scatters;
mod settle;
mod shrinking;
mod steps;
mod story;
mod story_text;
