//! Reads, writes, transactions and compactions on a few shared keys.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use cribwork_checker::etcd::{Compare, Detail, Field, Keys, Op, Outcome, Reply, Request};
use tokio::time::sleep;

use super::session::Session;

/// The numbers of the shared keys.
const KEYS: Range<u64> = 0..24;
/// Values are padded to at most this length, so that a small segment fills within a second or two.
const VALUE_BYTES_MAX: u64 = 120;
/// The deepest nesting of transactions.
const DEPTH_MAX: u32 = 2;
/// A revision that no run reaches.
const FAR_FUTURE: i64 = 1 << 40;

fn key(number: u64) -> Bytes {
    format!("k/{number:02}").into()
}

fn span(numbers: Range<u64>) -> Keys {
    Keys::Span(key(numbers.start), key(numbers.end))
}

/// A read of the current pairs of `keys`.
pub(super) fn latest(keys: Keys) -> Op {
    Op::Range { keys, revision: 0, limit: 0, detail: Detail::Values }
}

impl Session {
    pub(super) fn any_key(&mut self) -> Bytes {
        key(self.random.within(KEYS))
    }

    /// Some consecutive numbers of keys; at least one.
    fn any_numbers(&mut self) -> Range<u64> {
        let start = self.random.within(KEYS);
        start..self.random.within(start..KEYS.end) + 1
    }

    pub(super) fn any_keys(&mut self) -> Keys {
        match self.random.below(4) {
            0 => Keys::One(self.any_key()),
            1 => Keys::All,
            _ => span(self.any_numbers()),
        }
    }

    /// A revision from just below the compacted one to just above the newest.
    pub(super) fn any_revision(&mut self) -> i64 {
        let record = self.shared.etcd.lock();
        let lowest = (record.compacted - 2).max(1);
        lowest + self.random.below((record.revision + 4 - lowest).max(1) as u64) as i64
    }

    pub(super) fn put(&mut self, key: Bytes, lease: i64) -> Op {
        let width = self.random.below(VALUE_BYTES_MAX) as usize;
        let value = format!("{:.<width$}", self.unique()).into();
        Op::Put { key, value, lease, previous: self.random.chance(30) }
    }

    fn delete(&mut self, keys: Keys) -> Op {
        Op::Delete { keys, previous: self.random.chance(30) }
    }

    fn range(&mut self) -> Op {
        let revision = if self.random.chance(30) { self.any_revision() } else { 0 };
        let limit = *self.random.pick(&[0, 0, 1, 5]);
        let details = [Detail::Values, Detail::Values, Detail::Keys, Detail::Count];
        Op::Range { keys: self.any_keys(), revision, limit, detail: *self.random.pick(&details) }
    }

    fn compare(&mut self) -> Compare {
        let keys = if self.random.chance(80) { Keys::One(self.any_key()) } else { self.any_keys() };
        let field = match self.random.below(6) {
            0 | 1 => Field::Value(self.unique().to_string().into()),
            2 => Field::Created(self.any_revision()),
            3 => Field::Modified(self.any_revision()),
            4 => Field::Version(self.random.below(3) as i64),
            _ => Field::Lease(0),
        };
        let orders = [None, Some(Ordering::Less), Some(Ordering::Equal), Some(Ordering::Greater)];
        Compare { keys, field, order: *self.random.pick(&orders) }
    }

    /// A transaction that writes only the keys `numbers`.
    fn txn(&mut self, numbers: Range<u64>, depth: u32) -> Op {
        let compares = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let success = self.branch(numbers.clone(), depth);
        let failure = if self.random.chance(50) { self.branch(numbers, depth) } else { Vec::new() };
        Op::Txn { compares, success, failure }
    }

    /// Each operation gets keys of its own, because a branch may not write a key twice.
    fn branch(&mut self, mut numbers: Range<u64>, depth: u32) -> Vec<Op> {
        let mut ops = Vec::new();
        while !numbers.is_empty() {
            let own = numbers.start..numbers.end.min(numbers.start + self.random.within(1..4));
            numbers.start = own.end;
            let op = match self.random.below(10) {
                0 => self.delete(span(own)),
                1 => self.range(),
                2 if depth < DEPTH_MAX => self.txn(own, depth + 1),
                _ => self.put(key(own.start), 0),
            };
            ops.insert(self.random.below(ops.len() as u64 + 1) as usize, op);
        }
        ops
    }

    /// Runs `op`. Returns true if the namespace has evaluated it.
    async fn evaluate(&mut self, op: Op) -> bool {
        !matches!(self.call(Request::Kv(op)).await, Outcome::Refused | Outcome::Unknown)
    }
}

/// A put, a deletion or a transaction. The larger ones take several entries under `Quirk::SmallJournal`.
pub(super) async fn write(session: &mut Session) -> bool {
    let (key, numbers) = (session.any_key(), session.any_numbers());
    let op = match session.random.below(20) {
        0 => session.delete(span(KEYS)),
        1 => session.delete(span(numbers)),
        2 => session.delete(Keys::One(key)),
        3..11 => session.txn(numbers, 1),
        _ => session.put(key, 0),
    };
    session.evaluate(op).await
}

/// A read, a transaction of two reads, or all pages of a list.
pub(super) async fn read(session: &mut Session) -> bool {
    let op = match session.random.below(5) {
        0 => return list(session).await,
        1 => {
            let (success, failure) =
                (vec![session.range(), session.range()], vec![session.range()]);
            Op::Txn { compares: vec![session.compare()], success, failure }
        }
        _ => session.range(),
    };
    session.evaluate(op).await
}

/// Reads the shared keys in pages, at the revision of the first page.
async fn list(session: &mut Session) -> bool {
    let (mut start, mut revision, limit) =
        (key(KEYS.start), 0, session.random.within(2..8) as usize);
    loop {
        let keys = Keys::Span(start, key(KEYS.end));
        let page = Op::Range { keys, revision, limit, detail: Detail::Values };
        let (current, last) = match session.call(Request::Kv(page)).await {
            Outcome::Kv(current, Reply::Range { mut pairs, more: true, .. }) => {
                (current, pairs.pop())
            }
            outcome => return !matches!(outcome, Outcome::Refused | Outcome::Unknown),
        };
        let Some(last) = last else { return false };
        start = [&last.key[..], &[0]].concat().into();
        revision = if revision == 0 { current } else { revision };
        session.count("etcd-continued-lists");
    }
}

/// Reads one current pair, which a deposed leader must not serve.
pub(super) async fn read_latest(session: &mut Session) -> bool {
    let op = latest(Keys::One(session.any_key()));
    session.evaluate(op).await
}

/// A transaction that goes through the sequencer and writes nothing, which a deposed leader must not answer.
pub(super) async fn fail_compare(session: &mut Session) -> bool {
    let key = session.any_key();
    let keys = Keys::One(key.clone());
    let never = Compare { keys, field: Field::Version(0), order: Some(Ordering::Less) };
    let success = vec![session.put(key, 0)];
    session.evaluate(Op::Txn { compares: vec![never], success, failure: Vec::new() }).await
}

/// Compacts at one of the last revisions that the checker's log has, and sometimes at one that must be refused.
pub(super) async fn compact(session: &mut Session) -> bool {
    if !session.is_calm() {
        sleep(session.random.millis(300..3000)).await;
    }
    let logged = session.shared.etcd.lock().logged;
    let revision = match session.random.below(10) {
        0 => FAR_FUTURE,
        _ => (logged - session.random.below(20) as i64).max(1),
    };
    !matches!(session.call(Request::Compact(revision)).await, Outcome::Refused | Outcome::Unknown)
}
