//! The worker of the register workload.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Blob, Op, Operation, Outcome as Recorded};
use cribwork_client::{Client, ClientError};
use cribwork_types::Runtime;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Registers;
use crate::drive::gaps::Touched;
use crate::drive::{Outcome, Worker};
use crate::history::report::nanos;
use crate::keyspace::scramble;

/// Percentages of reads, puts and deletes. The remainder is compare-and-swaps.
const READS: u32 = 40;
const PUTS: u32 = 25;
const DELETES: u32 = 10;

/// One operation on the key with this number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Get(u32),
    Put(u32, Bytes),
    Delete(u32),
    /// Compare-and-swap to this value. The expected value is the one that the worker saw last.
    Swap(u32, Bytes),
}

impl Job {
    fn number(&self) -> u32 {
        match self {
            Job::Get(number) | Job::Put(number, _) | Job::Delete(number) | Job::Swap(number, _) => {
                *number
            }
        }
    }
}

/// Runs one operation at a time and records it.
pub(super) struct RegisterWorker {
    client: Client,
    runtime: Arc<dyn Runtime>,
    registers: Registers,
    worker: u32,
    random: StdRng,
    /// Number of values generated so far.
    generated: u64,
    /// The last value of each key that this worker saw. A compare-and-swap expects that value: it is often current, and
    /// when it is stale the swap must fail.
    seen: Vec<Option<Bytes>>,
    record: Vec<Operation>,
}

impl RegisterWorker {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        registers: Registers,
        worker: u32,
        seed: u64,
    ) -> Self {
        Self {
            client: client.clone(),
            runtime: runtime.clone(),
            worker,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
            generated: 0,
            seen: vec![None; registers.keys as usize],
            registers,
            record: Vec::new(),
        }
    }

    pub(super) fn into_record(self) -> Vec<Operation> {
        self.record
    }

    fn choose(&mut self) -> Job {
        let number = self.random.random_range(0..self.registers.keys);
        let choice = self.random.random_range(0..100);
        if choice < READS {
            return Job::Get(number);
        }
        if choice < READS + DELETES {
            return Job::Delete(number);
        }
        self.generated += 1;
        let value = Bytes::from(format!("{}.{}", self.worker, self.generated));
        match choice < READS + DELETES + PUTS {
            true => Job::Put(number, value),
            false => Job::Swap(number, value),
        }
    }

    /// Runs the operation once; the client handles retries. Returns the operation to record, and the key's current
    /// value as far as this worker knows.
    async fn attempt(&self, job: &Job) -> (Op, Result<Option<Bytes>, ClientError>) {
        let bytes = self.registers.key(job.number());
        let raw = self.client.raw().atomic();
        let blob = |value: &Option<Bytes>| value.clone().map(Blob::from);
        let key = Blob::from(bytes.clone());
        match job {
            Job::Get(_) => {
                let read = raw.get(bytes).await;
                let value = read.as_ref().map(blob).unwrap_or_default();
                (Op::Get { key, value }, read)
            }
            Job::Put(_, value) => {
                let done = raw.put(bytes, value.clone()).await;
                (Op::Put { key, value: value.clone().into() }, done.map(|()| Some(value.clone())))
            }
            Job::Delete(_) => (Op::Delete { key }, raw.delete(bytes).await.map(|()| None)),
            Job::Swap(number, value) => {
                let expected = self.seen[*number as usize].clone();
                let done = raw.compare_and_swap(bytes, expected.clone(), value.clone()).await;
                let op = Op::Cas {
                    key,
                    expected: blob(&expected),
                    value: value.clone().into(),
                    swapped: done.as_ref().ok().map(|outcome| outcome.swapped),
                    previous: done.as_ref().ok().map(|outcome| blob(&outcome.previous)),
                };
                let current = done.map(|outcome| match outcome.swapped {
                    true => Some(value.clone()),
                    false => outcome.previous,
                });
                (op, current)
            }
        }
    }
}

impl Worker for RegisterWorker {
    type Job = Job;

    fn next(&mut self) -> (Job, Touched) {
        let job = self.choose();
        let slot = self.registers.slot(job.number());
        (job, Touched::one(slot))
    }

    async fn run(&mut self, job: Job) -> Outcome {
        let invoke = nanos(self.runtime.now());
        let (op, result) = self.attempt(&job).await;
        let outcome = recorded(&job, &result);
        self.record.push(Operation {
            process: u64::from(self.worker),
            invoke,
            complete: Some(nanos(self.runtime.now())),
            outcome,
            is_final: false,
            op,
        });
        match result {
            Ok(current) => {
                self.seen[job.number() as usize] = current;
                Outcome::Done
            }
            Err(error) if outcome == Recorded::Unknown => {
                tracing::info!(?job, %error, "the outcome of a write is unknown");
                Outcome::Unknown
            }
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }
}

fn recorded(job: &Job, result: &Result<Option<Bytes>, ClientError>) -> Recorded {
    match (job, result) {
        (_, Ok(_)) => Recorded::Ok,
        (Job::Get(_), Err(_)) => Recorded::Failed,
        (_, Err(ClientError::Unknown { .. })) => Recorded::Unknown,
        (_, Err(_)) => Recorded::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_without_an_answer_is_unknown() {
        let unknown = || ClientError::Unknown { what: "raw put", why: "reset".to_owned() };
        let refused = || ClientError::Connect { why: "down".to_owned() };
        let put = Job::Put(0, Bytes::from_static(b"0.1"));
        assert_eq!(recorded(&put, &Ok(None)), Recorded::Ok);
        assert_eq!(recorded(&put, &Err(unknown())), Recorded::Unknown);
        assert_eq!(recorded(&put, &Err(refused())), Recorded::Failed);
        assert_eq!(recorded(&Job::Get(0), &Err(unknown())), Recorded::Failed);
    }
}
