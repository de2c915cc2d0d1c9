//! Checks the stored ledger against the responses that the workers received. It does no I/O: rows are fed in one at a
//! time. It needs one byte per attempt and a few machine words per account.

use super::ledger::{AttemptId, Ledger, OPENING_BALANCE, Row, Transfer};
use super::worker::{AttemptOutcome, Record};

/// Maximum number of evidence lines to keep. The counts are not limited.
const EVIDENCE_MAX: usize = 20;

/// What the check found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) total_observed: i64,
    pub(super) acknowledged_lost: u64,
    pub(super) aborted_but_applied: u64,
    pub(super) replay_mismatch: u64,
    /// Descriptions of the violations.
    pub(super) evidence: Vec<String>,
    /// Number of violations that neither the other counts nor the total reflect.
    pub(super) others: u64,
}

impl Findings {
    fn add_evidence(&mut self, evidence: String) {
        if self.evidence.len() < EVIDENCE_MAX {
            self.evidence.push(evidence);
        }
    }
}

/// The expected and observed balance of one account.
#[derive(Clone, Debug)]
struct Account {
    /// The opening balance plus the effect of the receipts.
    replayed: i64,
    observed: Option<i64>,
}

/// The state of one check.
pub(super) struct Checker<'a> {
    records: &'a [Record],
    /// Whether each attempt's receipt was found, indexed like `records`.
    found: Vec<Vec<bool>>,
    accounts: Vec<Account>,
    expected: i64,
    replays: bool,
    findings: Findings,
}

impl<'a> Checker<'a> {
    /// `records[w]` is the record of worker `w`. Without `receipts`, only balances are checked.
    pub(super) fn new(ledger: &Ledger, records: &'a [Record], receipts: bool) -> Self {
        let account = Account { replayed: OPENING_BALANCE, observed: None };
        Self {
            records,
            found: records.iter().map(|record| vec![false; record.attempts.len()]).collect(),
            accounts: vec![account; ledger.accounts() as usize],
            expected: ledger.total(),
            replays: receipts,
            findings: Findings::default(),
        }
    }

    /// Adds a row that was found under `account`. `None` stands for a row that the workload never writes.
    pub(super) fn row(&mut self, account: u32, row: Option<Row>) {
        match row {
            Some(Row::Balance(balance)) => {
                self.accounts[account as usize].observed = Some(balance);
                if balance < 0 {
                    self.findings.others += 1;
                    self.findings
                        .add_evidence(format!("account {account} is overdrawn: {balance}"));
                }
            }
            Some(Row::Receipt(id, transfer)) => self.receipt(account, id, transfer),
            None => {
                self.findings.others += 1;
                self.findings
                    .add_evidence(format!("account {account} has a row that no worker wrote"));
            }
        }
    }

    fn receipt(&mut self, account: u32, id: AttemptId, transfer: Transfer) {
        let (worker, number) = (id.worker as usize, id.number as usize);
        let outcome = self.records.get(worker).and_then(|record| record.attempts.get(number));
        match outcome {
            Some(AttemptOutcome::Acknowledged | AttemptOutcome::Unknown) => {
                self.found[worker][number] = true
            }
            Some(AttemptOutcome::Aborted) => {
                self.findings.aborted_but_applied += 1;
                let evidence = format!("attempt {id} failed, but its receipt exists: {transfer:?}");
                self.findings.add_evidence(evidence);
            }
            None => {
                self.findings.others += 1;
                self.findings
                    .add_evidence(format!("receipt {id} belongs to no attempt: {transfer:?}"));
            }
        }
        let parties = [transfer.from, transfer.to].map(|party| party as usize);
        if transfer.from != account || parties.iter().any(|party| *party >= self.accounts.len()) {
            self.findings.others += 1;
            let evidence = format!("receipt {id} under account {account} is invalid: {transfer:?}");
            self.findings.add_evidence(evidence);
            return;
        }
        self.accounts[parties[0]].replayed -= transfer.amount;
        self.accounts[parties[1]].replayed += transfer.amount;
    }

    /// Completes the check after the last row.
    pub(super) fn finish(mut self) -> Findings {
        if self.replays {
            self.find_lost();
        }
        for (worker, record) in self.records.iter().enumerate() {
            if let Some((number, transfer, response)) = record.unjustified {
                self.findings.others += 1;
                self.findings.add_evidence(format!(
                    "attempt {worker}/{number} got a wrong response: {response:?} for {transfer:?}"
                ));
            }
        }
        for (number, account) in self.accounts.iter().enumerate() {
            let Some(observed) = account.observed else {
                self.findings.others += 1;
                self.findings.add_evidence(format!("account {number} is missing"));
                continue;
            };
            self.findings.total_observed += observed;
            if self.replays && observed != account.replayed {
                self.findings.replay_mismatch += 1;
                let replayed = account.replayed;
                self.findings.add_evidence(format!(
                    "account {number} holds {observed}, but its receipts add up to {replayed}"
                ));
            }
        }
        let (total, expected) = (self.findings.total_observed, self.expected);
        if total != expected {
            self.findings.add_evidence(format!("the total is {total}, not {expected}"));
        }
        self.findings
    }

    fn find_lost(&mut self) {
        for (worker, (record, found)) in self.records.iter().zip(&self.found).enumerate() {
            for (number, (outcome, found)) in record.attempts.iter().zip(found).enumerate() {
                if *outcome == AttemptOutcome::Acknowledged && !found {
                    self.findings.acknowledged_lost += 1;
                    let evidence = format!(
                        "attempt {worker}/{number} was acknowledged, but its receipt is missing"
                    );
                    self.findings.add_evidence(evidence);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;

    use super::*;
    use crate::keyspace::KeySpace;
    use crate::workloads::bank::one_shot::Response;

    fn ledger() -> Ledger {
        Ledger::new(KeySpace::new(*b"bank", 4), Timestamp(1), 3)
    }

    fn records(attempts: &[AttemptOutcome]) -> Vec<Record> {
        vec![Record::default(), Record { attempts: attempts.to_vec(), ..Record::default() }]
    }

    /// Worker 1's attempt `number` moved `amount` from account 0 to account 1.
    fn receipt(number: u64, amount: i64) -> Option<Row> {
        let id = AttemptId { worker: 1, number };
        Some(Row::Receipt(id, Transfer { from: 0, to: 1, amount }))
    }

    fn check(outcome: &[AttemptOutcome], receipts: &[Option<Row>], balances: [i64; 3]) -> Findings {
        let records = records(outcome);
        let mut checker = Checker::new(&ledger(), &records, true);
        receipts.iter().for_each(|row| checker.row(0, *row));
        for (account, balance) in (0..).zip(balances) {
            checker.row(account, Some(Row::Balance(balance)));
        }
        checker.finish()
    }

    const GOOD: Findings = Findings {
        total_observed: 3000,
        acknowledged_lost: 0,
        aborted_but_applied: 0,
        replay_mismatch: 0,
        evidence: Vec::new(),
        others: 0,
    };

    #[test]
    fn a_consistent_ledger_has_no_findings() {
        let outcome = [
            AttemptOutcome::Acknowledged,
            AttemptOutcome::Aborted,
            AttemptOutcome::Unknown,
            AttemptOutcome::Unknown,
        ];
        assert_eq!(check(&outcome, &[receipt(0, 5), receipt(2, 7)], [988, 1012, 1000]), GOOD);
        assert_eq!(check(&[], &[], [1000; 3]), GOOD);
    }

    #[test]
    fn an_acknowledged_transfer_that_vanished() {
        let outcome = [AttemptOutcome::Acknowledged, AttemptOutcome::Acknowledged];
        let findings = check(&outcome, &[receipt(0, 5)], [995, 1005, 1000]);
        let evidence = vec!["attempt 1/1 was acknowledged, but its receipt is missing".to_owned()];
        assert_eq!(findings, Findings { acknowledged_lost: 1, evidence, ..GOOD });
    }

    #[test]
    fn a_failed_transfer_that_took_effect() {
        let findings = check(&[AttemptOutcome::Aborted], &[receipt(0, 5)], [995, 1005, 1000]);
        assert_eq!((findings.aborted_but_applied, findings.replay_mismatch), (1, 0));
        assert_eq!(findings.evidence.len(), 1);
    }

    #[test]
    fn half_a_transfer() {
        let findings = check(&[AttemptOutcome::Acknowledged], &[receipt(0, 5)], [995, 1000, 1000]);
        assert_eq!((findings.replay_mismatch, findings.total_observed), (1, 2995));
        assert_eq!(findings.evidence.len(), 2, "{:?}", findings.evidence);
    }

    /// A lost update preserves the total, so only the replay detects it.
    #[test]
    fn a_lost_update_that_keeps_the_total() {
        let outcome = [AttemptOutcome::Acknowledged, AttemptOutcome::Acknowledged];
        let findings = check(&outcome, &[receipt(0, 5), receipt(1, 7)], [993, 1007, 1000]);
        assert_eq!((findings.replay_mismatch, findings.total_observed), (2, 3000));
    }

    #[test]
    fn a_receipt_without_an_attempt() {
        assert_eq!(check(&[], &[receipt(0, 0)], [1000; 3]).others, 1);
        assert_eq!(check(&[], &[None], [1000; 3]).others, 1);
    }

    #[test]
    fn a_receipt_in_the_wrong_place() {
        let id = AttemptId { worker: 1, number: 0 };
        for (from, to) in [(2, 1), (0, 3)] {
            let row = Some(Row::Receipt(id, Transfer { from, to, amount: 0 }));
            assert_eq!(
                check(&[AttemptOutcome::Acknowledged], &[row], [1000; 3]).others,
                1,
                "{from} {to}"
            );
        }
    }

    #[test]
    fn a_missing_or_overdrawn_account() {
        let records = records(&[]);
        let mut checker = Checker::new(&ledger(), &records, true);
        checker.row(0, Some(Row::Balance(1000)));
        checker.row(2, Some(Row::Balance(1000)));
        let findings = checker.finish();
        assert_eq!((findings.others, findings.total_observed), (1, 2000));
        assert_eq!(check(&[], &[], [-1, 2001, 1000]).others, 1);
    }

    #[test]
    fn an_overdraft_that_only_a_response_shows() {
        let transfer = Transfer { from: 0, to: 1, amount: 5 };
        let unjustified = Some((0, transfer, Response::Paid(Some(-1))));
        let records = [Record { unjustified, ..Record::default() }];
        let mut checker = Checker::new(&ledger(), &records, false);
        (0..3).for_each(|account| checker.row(account, Some(Row::Balance(1000))));
        let findings = checker.finish();
        assert_eq!((findings.others, findings.evidence.len()), (1, 1));
    }

    #[test]
    fn without_receipts_only_the_total_counts() {
        let records = records(&[AttemptOutcome::Acknowledged]);
        let mut checker = Checker::new(&ledger(), &records, false);
        for (account, balance) in (0..).zip([500, 1500, 1000]) {
            checker.row(account, Some(Row::Balance(balance)));
        }
        assert_eq!(checker.finish(), GOOD);
    }

    #[test]
    fn evidence_is_bounded_and_counts_are_not() {
        let findings = check(&[AttemptOutcome::Acknowledged; 100], &[], [1000; 3]);
        assert_eq!((findings.acknowledged_lost, findings.evidence.len()), (100, EVIDENCE_MAX));
    }
}
