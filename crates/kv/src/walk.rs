//! Long reads in steps, so that one of them does not hold up everything else on its thread.

use bytes::{Bytes, BytesMut};
use cribwork_proto::kvrpcpb::KvPair;
use cribwork_types::KeyRange;
use cribwork_types::limits::MESSAGE_BYTES_MAX;

use crate::answer::PAIR_BYTES;
use crate::budget::HEADROOM_BYTES;

/// Most rows of a step.
const STEP_ROWS: usize = 1024;
/// A step ends with the row that brings its keys and values to this many bytes.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// Where a scan has got to.
pub(crate) struct Walk {
    /// What is left of the interval, plain keys.
    rest: KeyRange,
    reverse: bool,
    /// Rows that may still be returned.
    left: usize,
}

impl Walk {
    /// From one end of `keys` to the other, at most `limit` rows.
    pub(crate) fn new(keys: KeyRange, reverse: bool, limit: usize) -> Self {
        Self { rest: keys, reverse, left: limit }
    }

    /// The next step: from where, and how many rows; none at the end.
    pub(crate) fn step(&self) -> Option<(&KeyRange, usize)> {
        let done = self.left == 0 || self.rest.is_empty();
        (!done).then_some((&self.rest, STEP_ROWS.min(self.left)))
    }

    /// A step read `rows`, each with its key, which were fewer than asked for only at the end or at
    /// [`STEP_BYTES`].
    pub(crate) fn advance(&mut self, rows: &[KvPair]) {
        let asked = STEP_ROWS.min(self.left);
        self.left -= rows.len().min(self.left);
        let bytes: usize = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        let last = rows.last().filter(|_| rows.len() >= asked || bytes >= STEP_BYTES);
        match last.map(|row| &row.key) {
            // Below the empty key there is nothing, while an empty end would mean no end.
            None => self.left = 0,
            Some(key) if self.reverse && key.is_empty() => self.left = 0,
            Some(key) if self.reverse => self.rest.end = key.clone(),
            Some(key) => self.rest.start = after(key),
        }
    }
}

/// The first key behind `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.extend_from_slice(&[0]);
    next.freeze()
}

/// How many bytes of values an answer about `keys` keys may hold.
pub(crate) fn value_room(keys: usize) -> usize {
    (MESSAGE_BYTES_MAX - HEADROOM_BYTES).saturating_sub(keys * PAIR_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(keys: std::ops::Range<u32>, reverse: bool, count: usize) -> Vec<KvPair> {
        let pair = |number: u32| KvPair {
            key: Bytes::copy_from_slice(&number.to_be_bytes()),
            ..Default::default()
        };
        let mut all: Vec<_> = keys.map(pair).collect();
        if reverse {
            all.reverse();
        }
        all.truncate(count);
        all
    }

    fn walk(reverse: bool, limit: usize) -> Vec<u32> {
        let number = |key: &[u8]| u32::from_be_bytes(key[..4].try_into().unwrap());
        let mut walk =
            Walk::new(KeyRange::new(vec![0; 4], 5000_u32.to_be_bytes().to_vec()), reverse, limit);
        let mut seen = Vec::new();
        while let Some((rest, count)) = walk.step() {
            let start = number(&rest.start) + u32::from(rest.start.len() > 4);
            let found = rows(start..number(&rest.end), reverse, count);
            walk.advance(&found);
            seen.extend(found.iter().map(|row| number(&row.key)));
        }
        seen
    }

    #[test]
    fn steps_meet_every_row_once_in_order() {
        assert!(walk(false, usize::MAX).into_iter().eq(0..5000));
        assert!(walk(true, usize::MAX).into_iter().eq((0..5000).rev()));
        assert!(walk(false, 1234).into_iter().eq(0..1234));
        assert!(walk(true, 17).into_iter().eq((4983..5000).rev()));
        assert!(walk(true, 0).is_empty());
    }

    #[test]
    fn a_reverse_walk_ends_at_the_empty_key() {
        let mut walk = Walk::new(KeyRange::all(), true, 5000);
        let empty = vec![KvPair::default(); STEP_ROWS];
        walk.advance(&empty);
        assert!(walk.step().is_none());
    }

    #[test]
    fn a_step_that_ends_at_its_bytes_is_not_the_last() {
        let row =
            |bytes| KvPair { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
        let mut walk = Walk::new(KeyRange::all(), false, 100);
        walk.advance(&[row(STEP_BYTES - 1)]);
        assert_eq!(
            walk.step().map(|(rest, count)| (&rest.start[..], count)),
            Some((&b"k\0"[..], 99))
        );
        walk.advance(&[row(STEP_BYTES - 2)]);
        assert!(walk.step().is_none());
    }
}
