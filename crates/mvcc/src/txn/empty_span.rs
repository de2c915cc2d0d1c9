//! Spares a bulk load its reads (docs/decisions/0133).
//!
//! A prewrite reads the lock and the records of each key. If the span of its keys has neither, two seeks show that for
//! all of them. It is then evaluated against a view without rows, which gives the same result.

use bytes::Bytes;
use cribwork_types::quirk::fires;
use cribwork_types::{Cf, KeyRange, mutant};

use super::prewrite::PrewriteMutation;
use crate::key_span::span_of_keys;
use crate::{ReadView, ViewCursor, ViewError};

/// With fewer keys, the filters answer their reads faster than a seek in every file.
const KEYS_MIN: usize = 32;

/// `view`, or a cheaper one that has the same locks and records for the keys of `mutations`.
pub(super) fn view_for<'v>(
    view: &'v dyn ReadView,
    mutations: &[PrewriteMutation],
) -> Result<&'v dyn ReadView, ViewError> {
    // The simulator's transactions have only a few keys.
    if mutations.len() < KEYS_MIN && (mutations.is_empty() || !fires("small-loads", 1)) {
        return Ok(view);
    }
    let span = span_of_keys(mutations.iter().map(|mutation| &mutation.key[..]));
    let has_rows = |cf| view.cursor(cf, &span).seek_to_first();
    // Records come first, because a span that is in use may have many deleted locks to skip.
    let is_used = (has_rows(Cf::Write)? && !mutant!("empty-span-with-records"))
        || (has_rows(Cf::Lock)? && !mutant!("empty-span-with-locks"));
    Ok(if is_used { view } else { &Empty })
}

/// A view without rows, and its cursor.
struct Empty;

impl ReadView for Empty {
    fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(None)
    }

    fn cursor(&self, _: Cf, _: &KeyRange) -> Box<dyn ViewCursor + '_> {
        Box::new(Empty)
    }
}

impl ViewCursor for Empty {
    fn seek_to_first(&mut self) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn seek_to_last(&mut self) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn seek(&mut self, _: &[u8]) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn seek_for_prev(&mut self, _: &[u8]) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn next(&mut self) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn prev(&mut self) -> Result<bool, ViewError> {
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        &[]
    }

    fn value(&self) -> &[u8] {
        &[]
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use cribwork_types::Timestamp;

    use super::*;
    use crate::memory_view::MemoryView;
    use crate::{
        Assertion, AssertionLevel, CommitMode, KeyCheck, PrewriteOp, PrewriteOutcome,
        PrewriteParams, prewrite,
    };

    #[derive(Default)]
    struct Counting {
        view: MemoryView,
        reads: Cell<usize>,
    }

    impl ReadView for Counting {
        fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
            self.reads.set(self.reads.get() + 1);
            self.view.get(cf, key)
        }

        fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
            self.reads.set(self.reads.get() + 1);
            self.view.cursor(cf, range)
        }
    }

    impl Counting {
        /// Puts the keys with these numbers. Returns the commit timestamp, or `None` if the prewrite is refused.
        fn put(&mut self, keys: std::ops::Range<u8>, start: u64, mode: CommitMode) -> Option<u64> {
            let mutation = |key: u8| PrewriteMutation {
                op: PrewriteOp::Put,
                key: vec![key].into(),
                value: "value".into(),
                assertion: Assertion::None,
                check: KeyCheck::SinceStart,
            };
            let params = PrewriteParams {
                primary: vec![keys.start].into(),
                mutations: keys.map(mutation).collect(),
                start_ts: Timestamp(start),
                for_update_ts: Timestamp::ZERO,
                lock_ttl_ms: 1000,
                txn_size: 0,
                min_commit_ts: Timestamp(start + 1),
                mode,
                assertion_level: AssertionLevel::Off,
                skip_constraint_check: false,
            };
            self.reads.set(0);
            let PrewriteOutcome::Done { batch, committed, .. } = prewrite(self, &params).unwrap()
            else {
                return None;
            };
            self.view.apply(&batch);
            Some(committed.unwrap_or_default().get())
        }
    }

    #[test]
    fn a_load_into_an_empty_span_takes_two_seeks_and_is_safe_to_repeat() {
        let mut store = Counting::default();
        store.put(0..1, 5, CommitMode::OnePhase).unwrap();
        store.put(101..102, 5, CommitMode::TwoPhase).unwrap();
        assert_eq!(store.put(1..101, 10, CommitMode::OnePhase), Some(11));
        assert_eq!(store.reads.get(), 2);
        assert_eq!(store.put(1..101, 10, CommitMode::OnePhase), Some(11));
    }

    #[test]
    fn a_load_meets_a_lock_at_either_end_of_its_span() {
        for key in [1, 100] {
            let mut store = Counting::default();
            store.put(key..key + 1, 5, CommitMode::TwoPhase).unwrap();
            assert_eq!(store.put(1..101, 10, CommitMode::OnePhase), None, "a load passed a lock");
        }
    }

    #[test]
    fn a_load_meets_a_newer_commit_at_either_end_of_its_span() {
        for key in [1, 100] {
            let mut store = Counting::default();
            store.put(key..key + 1, 20, CommitMode::OnePhase).unwrap();
            assert_eq!(store.put(1..101, 10, CommitMode::OnePhase), None, "a load passed a commit");
        }
    }
}
