//! The sequential semantics of operations on keys.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Compare, Detail, Event, Field, Keys, Op, Pair, Reply};

/// The pairs at one revision.
pub(super) type State = BTreeMap<Bytes, Pair>;

/// Runs `op` after the last of `states`, which are those of all revisions from 1 on. Returns its result and its
/// events, or `None` if it reads a later revision.
pub(super) fn evaluate(states: &[State], op: &Op) -> Option<(Reply, Vec<Event>)> {
    let mut evaluation = Evaluation { states, state: states.last()?.clone(), events: Vec::new() };
    let reply = evaluation.run(op)?;
    Some((reply, evaluation.events))
}

/// The event that deletes `pair` at `revision`.
pub(super) fn deletion(pair: &Pair, revision: i64) -> Event {
    let deleted = Pair { key: pair.key.clone(), modified: revision, ..Pair::default() };
    Event { pair: deleted, is_delete: true, previous: Some(pair.clone()) }
}

/// Applies `event`, and returns the previous pair.
pub(super) fn apply(state: &mut State, event: &Event) -> Option<Pair> {
    match event.is_delete {
        true => state.remove(&event.pair.key),
        false => state.insert(event.pair.key.clone(), event.pair.clone()),
    }
}

struct Evaluation<'s> {
    states: &'s [State],
    /// Includes the operation's own writes.
    state: State,
    events: Vec<Event>,
}

impl Evaluation<'_> {
    fn run(&mut self, op: &Op) -> Option<Reply> {
        let next = self.states.len() as i64 + 1;
        Some(match op {
            Op::Range { keys, revision, limit, detail } => {
                let state = match revision {
                    ..=0 => &self.state,
                    _ => self.states.get(*revision as usize - 1)?,
                };
                range(select(state, keys), *limit, *detail)
            }
            Op::Put { key, value, lease, previous } => {
                let old = self.state.get(key).cloned();
                let (created, version) =
                    old.as_ref().map_or((next, 1), |old| (old.created, old.version + 1));
                let (key, value) = (key.clone(), value.clone());
                let pair = Pair { key, value, created, modified: next, version, lease: *lease };
                self.write(Event { pair, is_delete: false, previous: old.clone() });
                Reply::Put(old.filter(|_| *previous))
            }
            Op::Delete { keys, previous } => {
                let old = select(&self.state, keys);
                old.iter().for_each(|pair| self.write(deletion(pair, next)));
                let deleted = old.len();
                Reply::Delete { deleted, previous: if *previous { old } else { Vec::new() } }
            }
            Op::Txn { compares, success, failure } => {
                // Nested conditions also see the state before the outermost transaction.
                let before = self.states.last()?;
                let succeeded = compares.iter().all(|compare| holds(before, compare));
                let branch = if succeeded { success } else { failure };
                let replies = branch.iter().map(|op| self.run(op)).collect::<Option<_>>()?;
                Reply::Txn { succeeded, replies }
            }
        })
    }

    fn write(&mut self, event: Event) {
        apply(&mut self.state, &event);
        self.events.push(event);
    }
}

fn select(state: &State, keys: &Keys) -> Vec<Pair> {
    state.values().filter(|pair| keys.contains(&pair.key)).cloned().collect()
}

fn range(mut pairs: Vec<Pair>, limit: usize, detail: Detail) -> Reply {
    let count = pairs.len();
    match detail {
        Detail::Values => {}
        Detail::Keys => pairs.iter_mut().for_each(|pair| pair.value = Bytes::new()),
        Detail::Count => pairs.clear(),
    }
    let more = limit > 0 && pairs.len() > limit;
    if more {
        pairs.truncate(limit);
    }
    Reply::Range { pairs, count, more }
}

/// A missing key has zeros in all fields, and fails every comparison of its value.
fn holds(state: &State, compare: &Compare) -> bool {
    let passes = |pair: &Pair| {
        let order = match &compare.field {
            Field::Value(value) => pair.value.cmp(value),
            Field::Created(revision) => pair.created.cmp(revision),
            Field::Modified(revision) => pair.modified.cmp(revision),
            Field::Version(version) => pair.version.cmp(version),
            Field::Lease(lease) => pair.lease.cmp(lease),
        };
        compare.order.map_or(order.is_ne(), |wanted| order == wanted)
    };
    match &select(state, &compare.keys)[..] {
        [] => !matches!(compare.field, Field::Value(_)) && passes(&Pair::default()),
        pairs => pairs.iter().all(passes),
    }
}
