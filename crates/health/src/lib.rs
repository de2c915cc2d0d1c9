//! Cluster health checks: whether a cluster can serve, and what to do if it cannot.
//!
//! ```text
//!  nodes --Monitor/Report--> Prober --> Survey --judge--> Health: a verdict, problems, warnings and notes
//! ```
//!
//! The command line and the placement leader both survey a cluster and call the same pure [`judge()`]. So `cribwork
//! health` and the metrics agree, except that each sees the network from its own machine.
//!
//! - `survey`: the reports collected from the nodes.
//! - `probe`: collects them.
//! - `verdict`: the result of a check.
//! - `judge`: derives the result from a survey.
//! - `stop`: derives from a survey whether a store can be stopped.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod judge;
mod probe;
mod stop;
mod survey;
mod verdict;

pub use cribwork_pd::{PlacementView, UNREACHABLE};
pub use judge::count;
pub use judge::judge;
pub use probe::Prober;
#[doc(hidden)]
pub use probe::Relays;
#[doc(hidden)]
pub use stop::{StopRisk, stop_risk};
pub use survey::{Contact, NoAnswer, Survey};
pub use verdict::{Health, Problem, ProblemKind, Verdict};
