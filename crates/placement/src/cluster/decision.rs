//! A scheduler's decision, with its reasons.

use cribwork_types::{RangeId, StoreId};

use crate::Operator;

/// A store that was considered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The store.
    pub store: StoreId,
    /// The value that the stores were compared by, with operators in flight counted as done. For leaders, it is how
    /// many of the compared ranges the store leads. For replicas, it is the store's load in bytes. Lower is better.
    pub score: u64,
    /// Why the store was not chosen; `None` for the chosen store.
    pub rejected_because: Option<String>,
}

/// What a scheduler decided about a range, and the candidates that it considered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The range.
    pub subject: RangeId,
    /// The name of the scheduler.
    pub scheduler: &'static str,
    /// What to do. `None` only occurs in explanations, and means that nothing is done.
    pub operator: Option<Operator>,
    /// The store chosen among the candidates.
    pub chosen: Option<StoreId>,
    /// The stores that were considered, ordered by id.
    pub candidates: Vec<Candidate>,
    /// The decision in one sentence.
    pub summary: String,
}

impl Decision {
    /// A decision to do nothing about `range`, for the reason `why`.
    pub(crate) fn nothing(
        range: RangeId,
        scheduler: &'static str,
        candidates: Vec<Candidate>,
        why: impl std::fmt::Display,
    ) -> Self {
        let summary = format!("range {range}: {why}");
        Self { subject: range, scheduler, operator: None, chosen: None, candidates, summary }
    }
}
