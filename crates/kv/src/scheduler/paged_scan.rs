//! Pages through a long scan in steps, so that it does not block other tasks on its thread.

use bytes::{Bytes, BytesMut};
use cribwork_proto::kvrpcpb::KvPair;
use cribwork_types::KeyRange;
use cribwork_types::limits::MESSAGE_BYTES_MAX;

use crate::request::response::PAIR_BYTES;
use crate::scheduler::budget::HEADROOM_BYTES;

/// Maximum rows of a step.
const STEP_ROWS: usize = 1024;
/// A step ends with the row that brings its keys and values to this many bytes.
pub(crate) const STEP_BYTES: usize = 256 << 10;

/// The position of a scan.
pub(crate) struct PagedScan {
    /// The rest of the interval, as plain keys.
    rest: KeyRange,
    reverse: bool,
    /// Rows that may still be returned.
    left: usize,
}

impl PagedScan {
    /// A scan of at most `limit` rows of `keys`.
    pub(crate) fn new(keys: KeyRange, reverse: bool, limit: usize) -> Self {
        Self { rest: keys, reverse, left: limit }
    }

    /// The interval and the row limit of the next step, or `None` at the end.
    pub(crate) fn step(&self) -> Option<(&KeyRange, usize)> {
        let done = self.left == 0 || self.rest.is_empty();
        (!done).then_some((&self.rest, STEP_ROWS.min(self.left)))
    }

    /// Advances past `rows`, the result of a step. A step returns fewer rows than requested only at the end of the
    /// interval or at [`STEP_BYTES`].
    pub(crate) fn advance(&mut self, rows: &[KvPair]) {
        let asked = STEP_ROWS.min(self.left);
        self.left -= rows.len().min(self.left);
        let bytes: usize = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        let last = rows.last().filter(|_| rows.len() >= asked || bytes >= STEP_BYTES);
        match last.map(|row| &row.key) {
            // No key is below the empty key, and an empty end key would mean "unbounded".
            None => self.left = 0,
            Some(key) if self.reverse && key.is_empty() => self.left = 0,
            Some(key) if self.reverse => self.rest.end = key.clone(),
            Some(key) => self.rest.start = after(key),
        }
    }
}

/// The smallest key that is greater than `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.extend_from_slice(&[0]);
    next.freeze()
}

/// Bytes of values that a response for `keys` keys may hold.
pub(crate) fn value_bytes_max(keys: usize) -> usize {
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

    fn pages(reverse: bool, limit: usize) -> Vec<u32> {
        let number = |key: &[u8]| u32::from_be_bytes(key[..4].try_into().unwrap());
        let mut pages = PagedScan::new(
            KeyRange::new(vec![0; 4], 5000_u32.to_be_bytes().to_vec()),
            reverse,
            limit,
        );
        let mut seen = Vec::new();
        while let Some((rest, count)) = pages.step() {
            let start = number(&rest.start) + u32::from(rest.start.len() > 4);
            let found = rows(start..number(&rest.end), reverse, count);
            pages.advance(&found);
            seen.extend(found.iter().map(|row| number(&row.key)));
        }
        seen
    }

    #[test]
    fn steps_return_every_row_once_in_order() {
        assert!(pages(false, usize::MAX).into_iter().eq(0..5000));
        assert!(pages(true, usize::MAX).into_iter().eq((0..5000).rev()));
        assert!(pages(false, 1234).into_iter().eq(0..1234));
        assert!(pages(true, 17).into_iter().eq((4983..5000).rev()));
        assert!(pages(true, 0).is_empty());
    }

    #[test]
    fn a_reverse_scan_ends_at_the_empty_key() {
        let mut pages = PagedScan::new(KeyRange::all(), true, 5000);
        let empty = vec![KvPair::default(); STEP_ROWS];
        pages.advance(&empty);
        assert!(pages.step().is_none());
    }

    #[test]
    fn a_step_that_ends_at_its_bytes_is_not_the_last() {
        let row =
            |bytes| KvPair { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
        let mut pages = PagedScan::new(KeyRange::all(), false, 100);
        pages.advance(&[row(STEP_BYTES - 1)]);
        assert_eq!(
            pages.step().map(|(rest, count)| (&rest.start[..], count)),
            Some((&b"k\0"[..], 99))
        );
        pages.advance(&[row(STEP_BYTES - 2)]);
        assert!(pages.step().is_none());
    }
}
