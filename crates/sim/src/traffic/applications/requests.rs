//! Transactions with times to live and appends.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_checker::Blob;
use cribwork_checker::one_shot::{Change, Request, Test};
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::{self as pb, expiring};
use cribwork_types::log_key;

use super::keys::{self, HALVES};
use crate::traffic::Worker;
use crate::traffic::one_shot::wire::for_node;

/// The longest times to live, milliseconds. Many values expire during a transaction that has seen them.
const TTLS_MAX_MS: [u64; 4] = [60, 200, 600, 2500];
/// Percentage of transactions whose keys are all in one half.
const ONE_HALF_PERCENT: u64 = 50;
const APPEND_PERCENT: u64 = 30;
const TTL_PERCENT: u64 = 70;
const CONDITION_PERCENT: u64 = 30;

/// One change. That of an append is a put, and its key is the log.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) key: Bytes,
    pub(super) change: Change,
    pub(super) is_append: bool,
    pub(super) ttl_ms: Option<u64>,
}

impl Write {
    /// A put of a value that no other write has.
    pub(super) fn put(worker: &mut Worker, key: Bytes, ttl_ms: Option<u64>) -> Self {
        let change = Change::Put(worker.unique().to_string().into());
        Self { key, change, is_append: false, ttl_ms }
    }

    /// The value of its entry, if it is an append.
    pub(super) fn entry(&self) -> Option<&Blob> {
        match &self.change {
            Change::Put(value) if self.is_append => Some(value),
            _ => None,
        }
    }

    /// Turns the `plain` action of its change into the one that is sent.
    fn action(&self, plain: Action) -> Action {
        let (plain, expiring) = match plain {
            Action::Put(it) if self.is_append => {
                (Action::Append(it.clone()), expiring::Action::Append(it))
            }
            Action::Put(it) => (Action::Put(it.clone()), expiring::Action::Put(it)),
            Action::Add(it) => (plain, expiring::Action::Add(it)),
            Action::Min(it) => (plain, expiring::Action::Min(it)),
            Action::Max(it) => (plain, expiring::Action::Max(it)),
            other => return other,
        };
        let action = Some(expiring);
        self.ttl_ms.map_or(plain, |ttl_ms| Action::Expiring(pb::Expiring { ttl_ms, action }))
    }
}

/// A transaction. Its first write leaves a unique value, so its commit is found even if its client learns nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct Drawn {
    pub(super) conditions: Vec<(Blob, Test)>,
    pub(super) writes: Vec<Write>,
    pub(super) gets: Vec<Blob>,
    pub(super) receipt: Option<Blob>,
}

/// The halves that the keys of one transaction come from.
pub(super) fn draw_halves(worker: &mut Worker) -> Vec<u64> {
    match worker.random.chance(ONE_HALF_PERCENT) {
        true => vec![worker.random.below(HALVES)],
        false => (0..HALVES).collect(),
    }
}

pub(super) fn draw_ttl_ms(worker: &mut Worker) -> u64 {
    let most = *worker.random.pick(&TTLS_MAX_MS);
    worker.random.within(1..most)
}

fn draw_write(worker: &mut Worker, half: u64, is_first: bool, may_append: bool) -> Write {
    let ttl_ms = worker.random.chance(TTL_PERCENT).then(|| draw_ttl_ms(worker));
    if may_append && worker.random.chance(APPEND_PERCENT) {
        return Write { is_append: true, ..Write::put(worker, keys::log(half), ttl_ms) };
    }
    let key = keys::any_value(worker, half);
    let number = worker.unique() as i64;
    let change = match worker.random.below(if is_first { 7 } else { 10 }) {
        0..3 => return Write::put(worker, key, ttl_ms),
        3..7 => Change::Add(number),
        7 => Change::Min(number),
        8 => Change::Max(number),
        _ => return Write { key, change: Change::Delete, is_append: false, ttl_ms: None },
    };
    Write { key, change, is_append: false, ttl_ms }
}

impl Drawn {
    /// Draws only changes.
    pub(super) fn changes(worker: &mut Worker, halves: &[u64], may_append: bool) -> Self {
        let mut writes: Vec<Write> = Vec::new();
        for at in 0..worker.random.within(1..5) {
            let half = *worker.random.pick(halves);
            let write = draw_write(worker, half, at == 0, may_append);
            if write.is_append || writes.first().is_none_or(|first| first.key != write.key) {
                writes.push(write);
            }
        }
        Self { writes, ..Self::default() }
    }

    /// Draws changes, and sometimes a condition. All values are positive integers.
    pub(super) fn with_conditions(worker: &mut Worker, halves: &[u64]) -> Self {
        let mut drawn = Self::changes(worker, halves, true);
        if worker.random.chance(CONDITION_PERCENT) {
            let half = *worker.random.pick(halves);
            let test = worker.random.pick(&[Test::AtLeast(1), Test::Absent]).clone();
            drawn.conditions.push((keys::any_value(worker, half).into(), test));
        }
        drawn
    }

    fn request(&self, changes: Vec<(Blob, Change)>) -> Request {
        let Self { conditions, gets, receipt, .. } = self.clone();
        Request { conditions, changes, gets, receipt }
    }

    pub(super) fn for_node(&self) -> pb::ApplyRequest {
        let plain = self.writes.iter().map(|it| (it.key.clone().into(), it.change.clone()));
        let mut request = for_node(&self.request(plain.collect()));
        for (change, write) in request.changes.iter_mut().zip(&self.writes) {
            change.action = change.action.take().map(|plain| write.action(plain));
        }
        request
    }

    /// The key that each write has changed, given the `numbers` of the stored entries by their values. An append that
    /// is not stored has the key of entry 0.
    pub(super) fn placed(&self, numbers: &BTreeMap<Blob, u64>) -> Vec<(Bytes, &Write)> {
        let key = |write: &Write| match write.entry() {
            Some(value) => log_key::entry(&write.key, numbers.get(value).copied().unwrap_or(0)),
            None => write.key.clone(),
        };
        self.writes.iter().map(|write| (key(write), write)).collect()
    }

    /// What it means to the checker of one-shot transactions: an append adds 1 to the counter, and puts the entry.
    pub(super) fn for_checker(&self, numbers: &BTreeMap<Blob, u64>) -> Request {
        let mut changes = Vec::new();
        for (key, write) in self.placed(numbers) {
            changes.push((key.into(), write.change.clone()));
            if write.is_append {
                changes.push((log_key::counter(&write.key).into(), Change::Add(1)));
            }
        }
        self.request(changes)
    }
}
