//! The worker of the append workload, and its transactions.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Operation, Step, decode_list, encode_list};
use cribwork_client::{Client, ClientError, Isolation, Mode, Transaction, TransactionOptions};
use cribwork_types::Runtime;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Lists;
use crate::drive::gaps::Touched;
use crate::drive::{Outcome, Worker};
use crate::history::recorder::{Recorder, TransactionBody};
use crate::keyspace::scramble;

/// Maximum number of steps in a transaction. The minimum is one.
const STEPS_MAX: u32 = 5;
/// An element holds the worker's number above this bit, which makes it unique.
const WORKER_SHIFT: u32 = 40;

/// One planned step of a transaction: the list to read, and whether to append to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Planned {
    list: u32,
    appends: bool,
}

/// Whether a transaction locks a list when it reads it. A pessimistic transaction locks the lists that it appends to.
/// Under snapshot isolation it must then lock all other lists too: a plain read sees the start timestamp and a locking
/// read the latest version, and a mix of the two is not a snapshot.
fn locks(txn_options: TransactionOptions, plan: &[Planned], list: u32) -> bool {
    let all = txn_options.isolation == Isolation::Snapshot;
    let appends = plan.iter().any(|planned| planned.appends && (all || planned.list == list));
    txn_options.mode == Mode::Pessimistic && appends
}

/// Runs one transaction at a time.
pub(super) struct AppendWorker {
    recorder: Recorder,
    lists: Arc<Lists>,
    worker: u32,
    random: StdRng,
    /// Number of elements generated so far.
    generated: u64,
}

impl AppendWorker {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        lists: &Arc<Lists>,
        worker: u32,
        seed: u64,
    ) -> Self {
        Self {
            recorder: Recorder::new(client, runtime, lists.txn_options, u64::from(worker)),
            lists: lists.clone(),
            worker,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
            generated: 0,
        }
    }

    pub(super) fn into_record(self) -> Vec<Operation> {
        self.recorder.into_record()
    }
}

impl Worker for AppendWorker {
    type Job = Vec<Planned>;

    fn next(&mut self) -> (Vec<Planned>, Touched) {
        let steps = self.random.random_range(1..=STEPS_MAX);
        let plan: Vec<_> = (0..steps)
            .map(|_| Planned {
                list: self.lists.zipfian.pick(self.random.random()),
                appends: self.random.random(),
            })
            .collect();
        // Availability is measured only for the ranges of the first and the last step.
        let slot = |planned: &Planned| self.lists.slot(planned.list);
        let touched = Touched::two(slot(&plan[0]), slot(&plan[plan.len() - 1]));
        (plan, touched)
    }

    async fn run(&mut self, plan: Vec<Planned>) -> Outcome {
        let (lists, worker, generated) = (&*self.lists, self.worker, &mut self.generated);
        self.recorder.transact(&mut AppendTxn { lists, worker, generated, plan: &plan }).await
    }
}

/// One transaction of the load.
struct AppendTxn<'a> {
    lists: &'a Lists,
    worker: u32,
    generated: &'a mut u64,
    plan: &'a [Planned],
}

impl TransactionBody for AppendTxn<'_> {
    async fn run(
        &mut self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        for Planned { list: number, appends } in self.plan {
            let key = self.lists.begin(*number);
            let locked = locks(self.lists.txn_options, self.plan, *number);
            let mut elements = list(transaction, &key, locked, done).await?;
            if *appends {
                *self.generated += 1;
                let element = u64::from(self.worker) << WORKER_SHIFT | *self.generated;
                elements.push(element);
                transaction.put(key.clone(), encode_list(&elements))?;
                done.push(Step::Append { key: key.into(), element });
            }
        }
        Ok(())
    }
}

/// The final read of a list.
pub(super) struct FinalRead(pub(super) Bytes);

impl TransactionBody for FinalRead {
    async fn run(
        &mut self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        list(transaction, &self.0, false, done).await.map(drop)
    }
}

/// Reads one list, with or without a lock, and records the step.
async fn list(
    transaction: &Transaction,
    key: &Bytes,
    locked: bool,
    done: &mut Vec<Step>,
) -> Result<Vec<u64>, ClientError> {
    let value = match locked {
        true => transaction.get_for_update(key.clone()).await?,
        false => transaction.get(key.clone()).await?,
    };
    let value = value.unwrap_or_default();
    let elements = decode_list(&value).ok_or_else(|| ClientError::Protocol {
        what: "list",
        why: format!("{} is not a valid list", value.escape_ascii()),
    })?;
    done.push(Step::List { key: key.clone().into(), elements: elements.clone() });
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_appends_reads_one_state() {
        let plan = [(1, false), (2, true), (3, false)];
        let plan = plan.map(|(list, appends)| Planned { list, appends });
        let locked = |mode, isolation, plan: &[Planned]| {
            let txn_options = TransactionOptions { mode, isolation, ..Default::default() };
            [1, 2, 3].map(|list| locks(txn_options, plan, list))
        };
        let (snapshot, serializable) = (Isolation::Snapshot, Isolation::Serializable);
        assert_eq!(locked(Mode::Optimistic, snapshot, &plan), [false; 3]);
        assert_eq!(locked(Mode::Pessimistic, snapshot, &plan), [true; 3]);
        assert_eq!(locked(Mode::Pessimistic, serializable, &plan), [false, true, false]);
        assert_eq!(locked(Mode::Pessimistic, snapshot, &plan[..1]), [false; 3]);
    }
}
