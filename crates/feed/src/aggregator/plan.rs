//! Decides how far a feed advances in a round, and which changes it must scan for.

use cribwork_proto::cribwork::feed as wire;
use cribwork_types::{SpanSet, Timestamp};

use crate::store::span_set;

/// One step of a feed.
#[derive(Debug, PartialEq)]
pub(super) struct Plan {
    /// The step covers the changes up to this timestamp.
    pub(super) to: Timestamp,
    /// True if the ranges are resolved beyond `to`, so the next round need not wait.
    pub(super) has_more: bool,
    /// The changes that the stores have listed. Two stores may have listed the same one.
    pub(super) changes: Vec<wire::Change>,
    /// The keys whose changes are missing from `changes`, for each store that has some. They are disjoint.
    pub(super) scans: Vec<SpanSet>,
}

impl Plan {
    /// Plans the step after `from`, from responses that cover all of a feed's spans. `None` if locks allow no step.
    pub(super) fn of(responses: Vec<wire::ResolveResponse>, from: Timestamp) -> Option<Self> {
        let resolved = Timestamp(responses.iter().map(|it| it.resolved).min()?);
        let listed_to = Timestamp(responses.iter().map(|it| it.listed_to).min()?);
        if resolved <= from {
            return None;
        }
        let to = match responses.iter().any(|it| !it.unlisted.is_empty()) {
            // A scan asks every range, whatever the interval, so it should cover as much as possible.
            true => resolved,
            // The changes of one timestamp may not fit into a response.
            false => listed_to.max(from.next()).min(resolved),
        };
        let (mut changes, mut scans) = (Vec::new(), Vec::new());
        for response in responses {
            let mut scan = response.unlisted;
            match response.listed_to >= to.get() {
                true => changes
                    .extend(response.changes.into_iter().filter(|it| it.commit_ts <= to.get())),
                false => scan.extend(response.listed),
            }
            let scan = scans.iter().fold(span_set(scan), |scan, other| scan.without(other));
            scans.extend((!scan.is_empty()).then_some(scan));
        }
        Some(Self { to, has_more: to < resolved, changes, scans })
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::KeyRange;

    use super::*;

    fn span(key: &'static str) -> wire::Span {
        KeyRange::new(key, format!("{key}~")).into()
    }

    /// A store that has listed one change of `key` at every fifth timestamp above 10.
    fn store(key: &'static str, listed_to: u64, resolved: u64) -> wire::ResolveResponse {
        let change = |commit_ts| wire::Change { key: key.into(), commit_ts, ..Default::default() };
        let changes = (15..=listed_to).step_by(5).map(change).collect();
        wire::ResolveResponse {
            listed: vec![span(key)],
            listed_to,
            resolved,
            changes,
            ..Default::default()
        }
    }

    fn plan(responses: [wire::ResolveResponse; 2]) -> Option<(u64, bool, usize, Vec<SpanSet>)> {
        let plan = Plan::of(responses.into(), Timestamp(10))?;
        Some((plan.to.get(), plan.has_more, plan.changes.len(), plan.scans))
    }

    #[test]
    fn a_step_ends_at_the_earliest_lock_or_full_response() {
        let none = Vec::new;
        assert_eq!(plan([store("a", 30, 30), store("b", 20, 20)]), Some((20, false, 4, none())));
        assert_eq!(plan([store("a", 15, 30), store("b", 20, 20)]), Some((15, true, 2, none())));
        assert_eq!(plan([store("a", 30, 30), store("b", 7, 7)]), None);
    }

    #[test]
    fn what_a_response_lacks_is_scanned() {
        let too_large = plan([store("a", 10, 30), store("b", 30, 30)]);
        assert_eq!(too_large, Some((11, true, 0, vec![span_set(vec![span("a")])])));
        let behind =
            wire::ResolveResponse { unlisted: vec![span("a"), span("c")], ..store("b", 30, 30) };
        let both = vec![span_set(vec![span("a")]), span_set(vec![span("c")])];
        assert_eq!(plan([store("a", 15, 30), behind]), Some((30, false, 4, both)));
    }
}
