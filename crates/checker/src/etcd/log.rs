//! The revisions of a history: their events, their states, and when clients first observed them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::model::{self, State};
use super::{Event, History, Keys, Notice, Outcome, Watch};

/// The consecutive revisions from 1 on that watchers of all keys have delivered.
pub(super) struct Log {
    /// The events of revision `n` are at `n - 1`. Their previous pairs come from `states`.
    events: Vec<Vec<Event>>,
    states: Vec<State>,
    /// Each time at which the highest observed revision rose, with that revision.
    observed: Vec<(Duration, i64)>,
    /// A revision that was delivered although the one after [`Self::last`] was not.
    pub(super) after_gap: Option<i64>,
}

impl Log {
    pub(super) fn new(history: &History) -> Self {
        let mut delivered = delivered(history);
        let (mut events, mut states) = (vec![Vec::new()], vec![State::new()]);
        let mut state = State::new();
        while let Some(changes) = delivered.remove(&(states.len() as i64 + 1)) {
            let apply = |event: &Event| Event {
                previous: model::apply(&mut state, event),
                ..event.clone()
            };
            events.push(changes.iter().map(apply).collect());
            states.push(state.clone());
        }
        let after_gap = delivered.into_keys().next();
        Self { events, states, observed: observed(history), after_gap }
    }

    pub(super) fn last(&self) -> i64 {
        self.states.len() as i64
    }

    /// The states of the revisions from 1 to `revision`, if the log has that one.
    pub(super) fn states(&self, revision: i64) -> Option<&[State]> {
        (1..=self.last()).contains(&revision).then(|| &self.states[..revision as usize])
    }

    pub(super) fn state(&self, revision: i64) -> Option<&State> {
        self.states(revision)?.last()
    }

    /// The events of `revision`; none if the log does not have it.
    pub(super) fn events(&self, revision: i64) -> &[Event] {
        self.states(revision).map_or(&[], |states| &self.events[states.len() - 1])
    }

    /// The highest revision that any client had observed by `time`.
    pub(super) fn observed_by(&self, time: Duration) -> i64 {
        let count = self.observed.partition_point(|(at, _)| *at <= time);
        self.observed[..count].last().map_or(1, |(_, revision)| *revision)
    }

    /// When a client first observed `revision` or a later one.
    pub(super) fn first_observed(&self, revision: i64) -> Duration {
        let at = self.observed.partition_point(|(_, observed)| *observed < revision);
        self.observed.get(at).map_or(Duration::MAX, |(time, _)| *time)
    }
}

/// The events of each revision. If watchers disagree, the longest list is used, and the other watchers are reported.
fn delivered(history: &History) -> BTreeMap<i64, &[Event]> {
    let sees_all = |watch: &&Watch| watch.keys == Keys::All && !watch.no_puts && !watch.no_deletes;
    let mut delivered = BTreeMap::<i64, &[Event]>::new();
    for (_, notice) in history.watches.iter().filter(sees_all).flat_map(|watch| &watch.notices) {
        let Notice::Events(events) = notice else { continue };
        for changes in events.chunk_by(|a, b| a.pair.modified == b.pair.modified) {
            let known = delivered.entry(changes[0].pair.modified).or_default();
            if changes.len() > known.len() {
                *known = changes;
            }
        }
    }
    delivered
}

fn observed(history: &History) -> Vec<(Duration, i64)> {
    let calls = history.calls.iter().filter_map(|call| match call.outcome {
        Outcome::Kv(revision, _) | Outcome::Revoked(revision) => Some((call.complete, revision)),
        _ => None,
    });
    let notices = history.watches.iter().flat_map(|watch| &watch.notices);
    let notices = notices.filter_map(|(time, notice)| match notice {
        Notice::Created(revision) | Notice::Progress(revision) => Some((*time, *revision)),
        Notice::Events(events) => Some((*time, events.last()?.pair.modified)),
        Notice::Compacted(_) => None,
    });
    let mut all: Vec<_> = calls.chain(notices).collect();
    all.sort_unstable();
    let mut highest = 1;
    all.retain(|(_, revision)| {
        let rises = *revision > highest;
        highest = highest.max(*revision);
        rises
    });
    all
}
