//! Reads a store's locks from the engine, when the journal does not know them or they must be resolved.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_multiraft::{JOURNAL_LOCKS_MAX, StoredRow};
use cribwork_mvcc::{Lock, LockInfo, LockKind, MvccError, ReadView};
use cribwork_types::{Cf, KeyRange, SpanSet, key};

/// The most bytes of locks that are offered to the journal.
const SEED_BYTES_MAX: usize = 8 << 20;
/// Of a large transaction, one lock in this many is kept. That finds most of its ranges.
const SAMPLE_EVERY: usize = 1024;

/// Returns enough of the locks in `spans` to bound them all, and all locks of the store unless there are too many.
pub(super) fn scan_locks(
    view: &dyn ReadView,
    spans: &SpanSet,
) -> Result<(Vec<StoredRow>, Option<Vec<StoredRow>>), MvccError> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    let is_whole = visit(view, &KeyRange::all(), |row| {
        bytes += row.0.len() + row.1.len();
        all.push(row);
        Ok(all.len() <= JOURNAL_LOCKS_MAX && bytes <= SEED_BYTES_MAX)
    })?;
    if is_whole {
        let relevant = all.iter().filter(|(key, _)| spans.contains(key)).cloned().collect();
        return Ok((relevant, Some(all)));
    }
    let (mut samples, mut count) = (BTreeMap::new(), 0);
    for span in spans.spans() {
        visit(view, span, |row| {
            let lock = Lock::decode(row.1.clone())?;
            count += 1;
            if let Some(ts) = lock.resolved_ts() {
                let sample = (lock.start_ts, lock.primary, ts, count / SAMPLE_EVERY);
                samples.entry(sample).or_insert(row);
            }
            Ok(true)
        })?;
    }
    Ok((samples.into_values().collect(), None))
}

/// The plain keys of the first `limit` prewritten locks in `span` that have the start timestamp and the primary of `of`.
/// Also returns the rest of the span, if there are more.
///
/// Pessimistic locks are left out: a prewrite may replace one with a lock that names another primary.
pub(super) fn prewritten_keys(
    view: &dyn ReadView,
    span: &KeyRange,
    of: &LockInfo,
    limit: usize,
) -> Result<(Vec<Bytes>, Option<KeyRange>), MvccError> {
    let (mut keys, mut rest) = (Vec::new(), None);
    visit(view, span, |(encoded, bytes)| {
        let lock = Lock::decode(bytes)?;
        let is_own = lock.start_ts == of.lock_version && lock.primary == of.primary;
        if is_own && lock.kind != LockKind::Pessimistic {
            match keys.len() < limit {
                true => keys.push(Bytes::from(key::decode(&encoded)?)),
                false => rest = Some(KeyRange { start: encoded, end: span.end.clone() }),
            }
        }
        Ok(rest.is_none())
    })?;
    Ok((keys, rest))
}

/// Calls `each` for the locks in `span` until it returns false. Returns true if it never did.
fn visit(
    view: &dyn ReadView,
    span: &KeyRange,
    mut each: impl FnMut(StoredRow) -> Result<bool, MvccError>,
) -> Result<bool, MvccError> {
    let mut cursor = view.cursor(Cf::Lock, span);
    let mut more = cursor.seek_to_first()?;
    while more {
        if !each((Bytes::copy_from_slice(cursor.key()), Bytes::copy_from_slice(cursor.value())))? {
            return Ok(false);
        }
        more = cursor.next()?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use cribwork_mvcc::memory_view::MemoryView;
    use cribwork_types::{Timestamp, WriteBatch};

    use super::*;

    fn lock(kind: LockKind, primary: &'static str, start_ts: u64) -> Lock {
        Lock {
            kind,
            primary: primary.into(),
            start_ts: Timestamp(start_ts),
            ttl_ms: 0,
            short_value: None,
            txn_size: 0,
            for_update_ts: Timestamp::ZERO,
            min_commit_ts: Timestamp::ZERO,
            use_async_commit: false,
            secondaries: Vec::new(),
        }
    }

    fn add_locks(view: &mut MemoryView, prefix: &str, start_ts: u64, count: usize) {
        let lock = lock(LockKind::Delete, "", start_ts);
        let mut batch = WriteBatch::new();
        (0..count).for_each(|n| batch.put(Cf::Lock, format!("{prefix}{n}"), lock.encode()));
        view.apply(&batch);
    }

    #[test]
    fn only_prewritten_locks_with_the_same_primary_are_listed() {
        let own = lock(LockKind::Delete, "a", 5);
        let (mut view, mut batch) = (MemoryView::new(), WriteBatch::new());
        for (name, lock) in [
            ("a", own.clone()),
            ("b", lock(LockKind::Delete, "b", 5)),
            ("c", lock(LockKind::Pessimistic, "a", 5)),
            ("d", lock(LockKind::Delete, "a", 4)),
            ("e", own.clone()),
            ("f", own.clone()),
        ] {
            batch.put(Cf::Lock, key::encode(name.as_bytes()), lock.encode());
        }
        view.apply(&batch);
        let of = own.info(Bytes::from("a"));
        let (keys, rest) = prewritten_keys(&view, &KeyRange::all(), &of, 2).unwrap();
        assert_eq!(keys, ["a", "e"]);
        let last = prewritten_keys(&view, &rest.unwrap(), &of, 2).unwrap();
        assert_eq!(last, (vec![Bytes::from("f")], None));
    }

    #[test]
    fn a_large_transaction_is_sampled_and_hides_no_other() {
        let (mut view, spans) = (MemoryView::new(), SpanSet::from_iter([KeyRange::new("b", "")]));
        add_locks(&mut view, "a", 1, 1);
        add_locks(&mut view, "c", 3, 1);
        let (relevant, all) = scan_locks(&view, &spans).unwrap();
        assert_eq!((relevant.len(), all.unwrap().len()), (1, 2));

        add_locks(&mut view, "b", 2, JOURNAL_LOCKS_MAX);
        let (relevant, all) = scan_locks(&view, &spans).unwrap();
        assert!(all.is_none() && relevant.len() < 20);
        let mut holders: Vec<u8> = relevant.iter().map(|(key, _)| key[0]).collect();
        holders.dedup();
        assert_eq!(holders, b"bc");
    }
}
