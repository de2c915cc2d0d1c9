//! The worker of the skew workload, and its transactions.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Operation, Step};
use cribwork_client::{Client, ClientError, Isolation, Mode, Transaction, TransactionOptions};
use cribwork_types::Runtime;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Kind, Places, VISITS};
use crate::drive::gaps::Touched;
use crate::drive::{Outcome, Worker};
use crate::history::recorder::{Program, Recorder};
use crate::keyspace::scramble;

/// Percentage of read-only transactions.
const LOOKS: u32 = 35;
/// How many times the writer of a read-only anomaly case's first key reads the second. The delay gives other
/// transactions time to write the second key and read both.
const READS: u32 = 4;

/// Runs one transaction at a time.
pub(super) struct Visitor {
    recorder: Recorder,
    places: Arc<Places>,
    terms: TransactionOptions,
    random: StdRng,
}

impl Visitor {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        places: &Arc<Places>,
        terms: TransactionOptions,
        (seed, worker): (u64, u32),
    ) -> Self {
        Self {
            recorder: Recorder::new(client, runtime, terms, u64::from(worker)),
            places: places.clone(),
            terms,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
        }
    }

    pub(super) fn into_record(self) -> Vec<Operation> {
        self.recorder.into_record()
    }
}

impl Worker for Visitor {
    type Job = Visit;

    fn next(&mut self) -> (Visit, Touched) {
        let (place, number) = self.places.begin();
        let looks = self.random.random_range(0..100) < LOOKS;
        let (places, terms) = (self.places.clone(), self.terms);
        let touched = Touched::two(self.places.slot(place, 0), self.places.slot(place, 1));
        (Visit { places, terms, place, number, looks, attempts: 0 }, touched)
    }

    async fn run(&mut self, mut visit: Visit) -> Outcome {
        self.recorder.transact(&mut visit).await
    }
}

/// One transaction on one case.
pub(super) struct Visit {
    places: Arc<Places>,
    terms: TransactionOptions,
    place: u32,
    /// The transaction's number within its case. The final read has a number above all others.
    number: u32,
    /// Whether the transaction only reads.
    looks: bool,
    /// Number of attempts so far. Each writes a distinct value.
    attempts: u32,
}

impl Visit {
    /// The final read after the load.
    pub(super) fn last(places: &Arc<Places>, terms: TransactionOptions, place: u32) -> Self {
        let (places, number) = (places.clone(), VISITS);
        Self { places, terms, place, number, looks: true, attempts: 0 }
    }

    /// Reads an item and returns whether it exists. A pessimistic transaction locks an item that it may write. Under
    /// snapshot isolation such a read is not recorded, because it sees the latest version rather than the snapshot.
    async fn sees(
        &self,
        transaction: &Transaction,
        item: u32,
        may_write: bool,
        done: &mut Vec<Step>,
    ) -> Result<bool, ClientError> {
        let key = self.places.key(self.place, item);
        let locks = may_write && self.terms.mode == Mode::Pessimistic;
        let value = match locks {
            true => transaction.get_for_update(key.clone()).await?,
            false => transaction.get(key.clone()).await?,
        };
        let found = value.is_some();
        if !locks || self.terms.isolation == Isolation::Serializable {
            done.push(read(key, value));
        }
        Ok(found)
    }

    fn write(
        &self,
        transaction: &Transaction,
        item: u32,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let key = self.places.key(self.place, item);
        let value = Bytes::from(format!("{}.{}", self.number, self.attempts));
        transaction.put(key.clone(), value.clone())?;
        done.push(Step::Put { key: key.into(), value: value.into() });
        Ok(())
    }

    async fn two_keys(
        &self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let is_pair = Kind::of(self.place) == Kind::Pair;
        let mine = self.number % 2;
        let taken = self.sees(transaction, mine, !self.looks, done).await?;
        // In a read-only anomaly case, the second key is written without reading the first.
        let reads = match (self.looks || is_pair, mine) {
            (true, _) => 1,
            (false, 0) => READS,
            (false, _) => 0,
        };
        let mut other = false;
        for _ in 0..reads {
            other = self.sees(transaction, 1 - mine, false, done).await?;
        }
        if self.looks || taken || is_pair && other {
            return Ok(());
        }
        self.write(transaction, mine, done)
    }

    async fn room(
        &self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let rows = transaction.scan(self.places.span(self.place), VISITS).await?;
        let is_last = self.number == VISITS;
        for item in 0..VISITS {
            let key = self.places.key(self.place, item);
            let value =
                rows.iter().find(|(found, _)| *found == key).map(|(_, value)| value.clone());
            // Of the absent keys, record only the transaction's own. Otherwise the checkers would see dozens of reads
            // per scan.
            if value.is_some() || is_last || item == self.number {
                done.push(read(key, value));
            }
        }
        if self.looks || !rows.is_empty() {
            return Ok(());
        }
        self.write(transaction, self.number, done)
    }
}

fn read(key: Bytes, value: Option<Bytes>) -> Step {
    Step::Get { key: key.into(), value: value.map(Into::into) }
}

impl Program for Visit {
    async fn run(
        &mut self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        self.attempts += 1;
        match Kind::of(self.place) {
            Kind::Pair | Kind::Statement => self.two_keys(transaction, done).await,
            Kind::Room => self.room(transaction, done).await,
        }
    }
}
