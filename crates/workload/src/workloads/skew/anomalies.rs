//! Finds the anomalies that serializability forbids in a history of the skew workload. It does no I/O.

use std::collections::BTreeMap;

use cribwork_checker::{History, Step, Txn, VIOLATIONS_MAX, Verdict, Violation};

use super::{Kind, item_of};
use crate::Anomalies;

/// The items of its case that one acknowledged transaction read and wrote.
#[derive(Debug, Default)]
struct Observation {
    /// The transaction's index in the history.
    index: usize,
    present: Vec<u32>,
    absent: Vec<u32>,
    wrote: Option<u32>,
}

/// The anomalies in one history.
#[derive(Debug, Default)]
pub(super) struct Found {
    txns: u64,
    by_case: Vec<(Kind, Violation)>,
}

/// Checks every case of a history.
pub(super) fn find(history: &History) -> Found {
    let mut found = Found::default();
    let mut cases: BTreeMap<u32, Vec<Observation>> = BTreeMap::new();
    for (index, _, txn) in history.transactions().filter(|(_, operation, _)| operation.is_ok()) {
        if let Some((case, observation)) = observe(index, txn) {
            found.txns += 1;
            cases.entry(case).or_default().push(observation);
        }
    }
    for (case, txns) in cases {
        let kind = Kind::of(case);
        found.by_case.extend(check_case(kind, case, &txns).map(|violation| (kind, violation)));
    }
    found
}

/// Returns the case of a transaction, which touches only one, and what it read and wrote there.
fn observe(index: usize, txn: &Txn) -> Option<(u32, Observation)> {
    let (mut case, mut observation) = (None, Observation { index, ..Observation::default() });
    for step in &txn.steps {
        let (Step::Get { key, .. } | Step::Put { key, .. }) = step else { continue };
        let (at, item) = item_of(key)?;
        case = Some(at);
        match step {
            Step::Get { value: Some(_), .. } => observation.present.push(item),
            Step::Get { value: None, .. } => observation.absent.push(item),
            _ => observation.wrote = Some(item),
        }
    }
    Some((case?, observation))
}

fn check_case(kind: Kind, case: u32, txns: &[Observation]) -> Option<Violation> {
    let writers = txns.iter().filter(|observation| observation.wrote.is_some());
    match kind {
        Kind::WriteSkew | Kind::Phantom => {
            let witness = txns.iter().find(|observation| observation.present.len() > 1)?;
            let (name, what) = match kind {
                Kind::Phantom => ("phantom", "keys were each inserted into an empty span"),
                _ => ("write skew", "mutually exclusive keys were written"),
            };
            let count = witness.present.len();
            let ops = writers.map(|observation| observation.index).chain([witness.index]).collect();
            Some(Violation { what: format!("{name}: {count} {what} (case {case})"), ops })
        }
        Kind::ReadOnlyAnomaly => {
            let blind = |observation: &&Observation| {
                observation.wrote == Some(0) && observation.absent.contains(&1)
            };
            let early = |observation: &&Observation| {
                observation.present == [1] && observation.absent == [0]
            };
            let (writer, reader) = (txns.iter().find(blind)?, txns.iter().find(early)?);
            let what = format!(
                "read-only anomaly: a reader saw the second key without the first, but the writer of the \
                 first did not see the second (case {case})"
            );
            Some(Violation { what, ops: vec![writer.index, reader.index] })
        }
    }
}

impl Found {
    pub(super) fn count(&self) -> Anomalies {
        let of = |kind| self.by_case.iter().filter(|(found, _)| *found == kind).count() as u64;
        Anomalies {
            write_skews: of(Kind::WriteSkew),
            read_only_anomalies: of(Kind::ReadOnlyAnomaly),
            phantoms: of(Kind::Phantom),
        }
    }

    /// The verdict for serializable transactions, where every anomaly is a violation.
    pub(super) fn into_verdict(self) -> Verdict {
        let unlisted = self.by_case.len().saturating_sub(VIOLATIONS_MAX) as u64;
        let violations = self.by_case.into_iter().map(|(_, violation)| violation);
        Verdict {
            checker: super::NAME,
            checked: self.txns,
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
    type CaseTxn<'a> = (&'a [(u32, bool)], Option<u32>);

    fn operation(case: u32, number: usize, case_txn: &CaseTxn<'_>, outcome: Outcome) -> Operation {
        let key = |item: u32| [case.to_be_bytes(), item.to_be_bytes()].concat().into();
        let value = |found: bool| found.then(|| "v".into());
        let reads = case_txn.0.iter();
        let reads = reads.map(|(item, found)| Step::Get { key: key(*item), value: value(*found) });
        let write = case_txn.1.map(|item| Step::Put { key: key(item), value: "v".into() });
        let steps = reads.chain(write).collect();
        let (start_ts, isolation) = (number as u64 + 1, Isolation::Serializable);
        let txn = Txn { start_ts, commit_ts: None, steps, isolation, pessimistic: false };
        let (process, op) = (number as u64, Op::Txn(txn));
        Operation { process, invoke: 0, complete: Some(9), outcome, is_final: false, op }
    }

    fn found(case: u32, txns: &[CaseTxn<'_>]) -> Found {
        let operations = txns.iter().enumerate();
        let operations =
            operations.map(|(at, case_txn)| operation(case, at, case_txn, Outcome::Ok));
        find(&History::try_from(operations.collect::<Vec<_>>()).unwrap())
    }

    #[test]
    fn write_skew_is_detected() {
        let one: CaseTxn<'_> = (&[(0, false), (1, false)], Some(0));
        let other: CaseTxn<'_> = (&[(1, false), (0, false)], Some(1));
        let late: CaseTxn<'_> = (&[(1, false), (0, true)], None);
        let both: CaseTxn<'_> = (&[(0, true), (1, true)], None);
        assert_eq!(found(0, &[one, late]).count(), Anomalies::default());
        let skew = found(3, &[one, other, both]);
        assert_eq!(skew.count(), Anomalies { write_skews: 1, ..Anomalies::default() });
        let verdict = skew.into_verdict();
        assert_eq!((verdict.checked, &verdict.violations[0].ops[..]), (3, &[0, 1, 2][..]));
        assert!(verdict.violations[0].what.starts_with("write skew: 2"), "{verdict:?}");
    }

    #[test]
    fn the_read_only_anomaly_is_detected() {
        let blind: CaseTxn<'_> = (&[(0, false), (1, false)], Some(0));
        let knows: CaseTxn<'_> = (&[(0, false), (1, true)], Some(0));
        let second: CaseTxn<'_> = (&[(1, false)], Some(1));
        let early: CaseTxn<'_> = (&[(1, true), (0, false)], None);
        let both: CaseTxn<'_> = (&[(0, true), (1, true)], None);
        assert_eq!(found(1, &[blind, second, both]).count(), Anomalies::default());
        assert_eq!(found(1, &[knows, second, early, both]).count(), Anomalies::default());
        let wrong = found(4, &[blind, second, early, both]);
        assert_eq!(wrong.count(), Anomalies { read_only_anomalies: 1, ..Anomalies::default() });
        assert_eq!(wrong.into_verdict().violations[0].ops, [0, 2]);
    }

    #[test]
    fn phantoms_are_detected() {
        let first: CaseTxn<'_> = (&[(3, false)], Some(3));
        let second: CaseTxn<'_> = (&[(7, false)], Some(7));
        let late: CaseTxn<'_> = (&[(3, true), (8, false)], None);
        let both: CaseTxn<'_> = (&[(3, true), (7, true), (9, false)], None);
        assert_eq!(found(2, &[first, late]).count(), Anomalies::default());
        let phantom = found(5, &[first, second, both]).count();
        assert_eq!(phantom, Anomalies { phantoms: 1, ..Anomalies::default() });
    }

    #[test]
    fn unacknowledged_transactions_are_ignored() {
        let both: CaseTxn<'_> = (&[(0, true), (1, true)], None);
        for (outcome, count) in [(Outcome::Ok, 1), (Outcome::Failed, 0), (Outcome::Unknown, 0)] {
            let history = History::try_from(vec![operation(0, 0, &both, outcome)]).unwrap();
            assert_eq!(find(&history).count().write_skews, count, "{outcome:?}");
        }
    }
}
