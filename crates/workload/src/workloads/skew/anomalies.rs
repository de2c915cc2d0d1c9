//! Finds the anomalies that serializability forbids in a history of the skew workload. It does no I/O.

use std::collections::BTreeMap;

use cribwork_checker::{History, Step, Txn, VIOLATIONS_MAX, Verdict, Violation};

use super::{Kind, item_of};
use crate::Anomalies;

/// The items of its case that one acknowledged transaction read and wrote.
#[derive(Debug, Default)]
struct Visited {
    /// The transaction's index in the history.
    index: usize,
    present: Vec<u32>,
    absent: Vec<u32>,
    wrote: Option<u32>,
}

/// The anomalies in one history.
#[derive(Debug, Default)]
pub(super) struct Found {
    visits: u64,
    by_place: Vec<(Kind, Violation)>,
}

/// Checks every case of a history.
pub(super) fn find(history: &History) -> Found {
    let mut found = Found::default();
    let mut places: BTreeMap<u32, Vec<Visited>> = BTreeMap::new();
    for (index, _, txn) in history.transactions().filter(|(_, operation, _)| operation.is_ok()) {
        if let Some((place, visited)) = visited(index, txn) {
            found.visits += 1;
            places.entry(place).or_default().push(visited);
        }
    }
    for (place, visits) in places {
        let kind = Kind::of(place);
        found.by_place.extend(judge(kind, place, &visits).map(|violation| (kind, violation)));
    }
    found
}

/// Returns the case of a transaction, which touches only one, and what it read and wrote there.
fn visited(index: usize, txn: &Txn) -> Option<(u32, Visited)> {
    let (mut place, mut visited) = (None, Visited { index, ..Visited::default() });
    for step in &txn.steps {
        let (Step::Get { key, .. } | Step::Put { key, .. }) = step else { continue };
        let (at, item) = item_of(key)?;
        place = Some(at);
        match step {
            Step::Get { value: Some(_), .. } => visited.present.push(item),
            Step::Get { value: None, .. } => visited.absent.push(item),
            _ => visited.wrote = Some(item),
        }
    }
    Some((place?, visited))
}

fn judge(kind: Kind, place: u32, visits: &[Visited]) -> Option<Violation> {
    let writers = visits.iter().filter(|visited| visited.wrote.is_some());
    match kind {
        Kind::Pair | Kind::Room => {
            let witness = visits.iter().find(|visited| visited.present.len() > 1)?;
            let (name, what) = match kind {
                Kind::Room => ("phantom", "keys were each inserted into an empty span"),
                _ => ("write skew", "mutually exclusive keys were written"),
            };
            let count = witness.present.len();
            let ops = writers.map(|visited| visited.index).chain([witness.index]).collect();
            Some(Violation { what: format!("{name}: {count} {what} (case {place})"), ops })
        }
        Kind::Statement => {
            let blind =
                |visited: &&Visited| visited.wrote == Some(0) && visited.absent.contains(&1);
            let early = |visited: &&Visited| visited.present == [1] && visited.absent == [0];
            let (writer, reader) = (visits.iter().find(blind)?, visits.iter().find(early)?);
            let what = format!(
                "read-only anomaly: a reader saw the second key without the first, but the writer of the \
                 first did not see the second (case {place})"
            );
            Some(Violation { what, ops: vec![writer.index, reader.index] })
        }
    }
}

impl Found {
    pub(super) fn count(&self) -> Anomalies {
        let of = |kind| self.by_place.iter().filter(|(found, _)| *found == kind).count() as u64;
        Anomalies {
            write_skews: of(Kind::Pair),
            read_only_anomalies: of(Kind::Statement),
            phantoms: of(Kind::Room),
        }
    }

    /// The verdict for serializable transactions, where every anomaly is a violation.
    pub(super) fn into_verdict(self) -> Verdict {
        let unlisted = self.by_place.len().saturating_sub(VIOLATIONS_MAX) as u64;
        let violations = self.by_place.into_iter().map(|(_, violation)| violation);
        Verdict {
            checker: super::NAME,
            checked: self.visits,
            violations: violations.take(VIOLATIONS_MAX).collect(),
            unlisted,
            exhausted: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_checker::{Isolation, Op, Operation, Outcome};

    use super::*;

    /// The items read, with whether each was present, and the item written.
    type Visit<'a> = (&'a [(u32, bool)], Option<u32>);

    fn operation(place: u32, number: usize, visit: &Visit<'_>, outcome: Outcome) -> Operation {
        let key = |item: u32| [place.to_be_bytes(), item.to_be_bytes()].concat().into();
        let value = |found: bool| found.then(|| "v".into());
        let reads = visit.0.iter();
        let reads = reads.map(|(item, found)| Step::Get { key: key(*item), value: value(*found) });
        let write = visit.1.map(|item| Step::Put { key: key(item), value: "v".into() });
        let steps = reads.chain(write).collect();
        let (start_ts, isolation) = (number as u64 + 1, Isolation::Serializable);
        let txn = Txn { start_ts, commit_ts: None, steps, isolation, pessimistic: false };
        let (process, op) = (number as u64, Op::Txn(txn));
        Operation { process, invoke: 0, complete: Some(9), outcome, is_final: false, op }
    }

    fn found(place: u32, visits: &[Visit<'_>]) -> Found {
        let operations = visits.iter().enumerate();
        let operations = operations.map(|(at, visit)| operation(place, at, visit, Outcome::Ok));
        find(&History::try_from(operations.collect::<Vec<_>>()).unwrap())
    }

    #[test]
    fn a_pair_has_one_key() {
        let one: Visit<'_> = (&[(0, false), (1, false)], Some(0));
        let other: Visit<'_> = (&[(1, false), (0, false)], Some(1));
        let late: Visit<'_> = (&[(1, false), (0, true)], None);
        let both: Visit<'_> = (&[(0, true), (1, true)], None);
        assert_eq!(found(0, &[one, late]).count(), Anomalies::default());
        let skew = found(3, &[one, other, both]);
        assert_eq!(skew.count(), Anomalies { write_skews: 1, ..Anomalies::default() });
        let verdict = skew.into_verdict();
        assert_eq!((verdict.checked, &verdict.violations[0].ops[..]), (3, &[0, 1, 2][..]));
        assert!(verdict.violations[0].what.starts_with("write skew: 2"), "{verdict:?}");
    }

    #[test]
    fn who_only_reads_sees_a_state_that_was() {
        let blind: Visit<'_> = (&[(0, false), (1, false)], Some(0));
        let knows: Visit<'_> = (&[(0, false), (1, true)], Some(0));
        let second: Visit<'_> = (&[(1, false)], Some(1));
        let early: Visit<'_> = (&[(1, true), (0, false)], None);
        let both: Visit<'_> = (&[(0, true), (1, true)], None);
        assert_eq!(found(1, &[blind, second, both]).count(), Anomalies::default());
        assert_eq!(found(1, &[knows, second, early, both]).count(), Anomalies::default());
        let wrong = found(4, &[blind, second, early, both]);
        assert_eq!(wrong.count(), Anomalies { read_only_anomalies: 1, ..Anomalies::default() });
        assert_eq!(wrong.into_verdict().violations[0].ops, [0, 2]);
    }

    #[test]
    fn a_room_has_one_key() {
        let first: Visit<'_> = (&[(3, false)], Some(3));
        let second: Visit<'_> = (&[(7, false)], Some(7));
        let late: Visit<'_> = (&[(3, true), (8, false)], None);
        let both: Visit<'_> = (&[(3, true), (7, true), (9, false)], None);
        assert_eq!(found(2, &[first, late]).count(), Anomalies::default());
        let phantom = found(5, &[first, second, both]).count();
        assert_eq!(phantom, Anomalies { phantoms: 1, ..Anomalies::default() });
    }

    #[test]
    fn what_failed_saw_nothing() {
        let both: Visit<'_> = (&[(0, true), (1, true)], None);
        for (outcome, count) in [(Outcome::Ok, 1), (Outcome::Failed, 0), (Outcome::Unknown, 0)] {
            let history = History::try_from(vec![operation(0, 0, &both, outcome)]).unwrap();
            assert_eq!(find(&history).count().write_skews, count, "{outcome:?}");
        }
    }
}
