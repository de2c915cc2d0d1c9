//! Refuses transactions and snapshots that began before their keys were destroyed (decision 0116).
//!
//! A range deletion leaves no record, so the keys would look as if they had never changed, and a repeated request
//! would not find its own commit.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_multiraft::DestroyedSpans;
use cribwork_mvcc::{KeyError, KeySpan, MvccError};
use cribwork_types::limits::KEYS_DESTROYED;
use cribwork_types::{KeyRange, SpanSet, Timestamp, key, mutant};

use crate::request::failure::Failure;
use crate::request::hiding::Reserved;

/// The destroyed spans of a range, as one request sees them.
#[derive(Default)]
pub(crate) struct Destructions {
    pub(super) spans: Option<Arc<DestroyedSpans>>,
    /// The keyspaces, if the request does not see them.
    pub(super) hidden: Option<Arc<Reserved>>,
}

impl Destructions {
    /// Fails if any of `keys` (plain) was destroyed after `ts`.
    pub(crate) fn check_keys<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Bytes>,
        ts: Timestamp,
    ) -> Result<(), Failure> {
        if !self.has_any_after(ts) {
            return Ok(());
        }
        keys.into_iter().try_for_each(|plain| self.check(&KeyRange::single(key::encode(plain)), ts))
    }

    /// Fails if any key in `keys` (plain) that lies within the encoded `bounds` was destroyed after `ts`.
    pub(crate) fn check_span(
        &self,
        keys: &KeyRange,
        bounds: &KeyRange,
        ts: Timestamp,
    ) -> Result<(), Failure> {
        if !self.has_any_after(ts) {
            return Ok(());
        }
        self.check(KeySpan::of(keys).clip(bounds).encoded(), ts)
    }

    fn has_any_after(&self, ts: Timestamp) -> bool {
        self.spans.as_ref().is_some_and(|spans| spans.after(ts).next().is_some())
    }

    fn check(&self, encoded: &KeyRange, ts: Timestamp) -> Result<(), Failure> {
        let later = self.spans.iter().flat_map(|spans| spans.after(ts));
        let mut overlapping = later.filter(|mark| mark.span.overlaps(encoded));
        match overlapping.find(|mark| self.is_visible(mark.span.intersection(encoded))) {
            Some(mark) => {
                let why = format!("{KEYS_DESTROYED}{}", mark.ts.get());
                Err(MvccError::from(KeyError::Abort(why)).into())
            }
            None => Ok(()),
        }
    }

    fn is_visible(&self, encoded: KeyRange) -> bool {
        let keys = SpanSet::from_iter([encoded]);
        match self.hidden.as_ref().filter(|_| !mutant!("v1-notices-destroyed-keyspace")) {
            Some(reserved) => !keys.without(&reserved.encoded).is_empty(),
            None => !keys.is_empty(),
        }
    }
}
