//! Histories: the record of every operation of a run, which the checkers of [`cribwork_checker`] examine.
//!
//! - `report`: merges the workers' records and turns the checkers' verdicts into a report.
//! - `recorder`: runs transactions and records each attempt.

pub(crate) mod recorder;
pub(crate) mod report;
