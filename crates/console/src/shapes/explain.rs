//! The placement driver's decisions and their reasons.

use cribwork_proto::cribwork::admin;
use serde::Serialize;

/// A store that a scheduler considered.
#[derive(Debug, Serialize)]
pub struct Candidate<I> {
    /// The store.
    pub store: I,
    /// Lower is better.
    pub score: u64,
    /// Null for the chosen store.
    pub rejected_because: Option<String>,
}

/// One decision of a scheduler.
#[derive(Debug, Serialize)]
pub struct Decision<I> {
    /// Unix milliseconds.
    pub time_ms: u64,
    /// The scheduler's name.
    pub scheduler: String,
    /// Null if no store was chosen.
    chosen: Option<I>,
    /// The stores that it considered.
    pub candidates: Vec<Candidate<I>>,
    /// The decision in one line.
    pub summary: String,
}

/// The output of `explain`.
#[derive(Debug, Serialize)]
pub struct Explanation<I> {
    subject: String,
    /// Oldest first, followed by the current evaluations.
    pub decisions: Vec<Decision<I>>,
}

impl<I: From<u64>> From<admin::ExplainResponse> for Explanation<I> {
    fn from(response: admin::ExplainResponse) -> Self {
        let candidate = |it: admin::CandidateInfo| Candidate {
            store: it.store.into(),
            score: it.score,
            rejected_because: Some(it.rejected_because).filter(|why| !why.is_empty()),
        };
        let decision = |it: admin::DecisionInfo| Decision {
            time_ms: it.time_ms,
            scheduler: it.scheduler,
            chosen: Some(it.chosen_store).filter(|store| *store != 0).map(I::from),
            candidates: it.candidates.into_iter().map(candidate).collect(),
            summary: it.summary,
        };
        let decisions = response.decisions.into_iter().map(decision).collect();
        Self { subject: response.subject, decisions }
    }
}
