//! The keys of a log. Entry n has the log's prefix followed by n as a tuple's integer. The counter has the prefix and the
//! byte 0xff, so it sorts right after the newest entry, and the two are nearly always in one range.

use bytes::Bytes;

use crate::KeyRange;

const COUNTER_SUFFIX: u8 = 0xff;
/// A tuple's positive integer starts with this plus the number of its bytes.
const INTEGER_ZERO: u8 = 0x14;
/// The most bytes that an entry's key has after the prefix.
pub const NUMBER_BYTES_MAX: usize = 9;

/// The key that counts the entries of the log with `prefix`.
pub fn counter(prefix: &[u8]) -> Bytes {
    [prefix, &[COUNTER_SUFFIX]].concat().into()
}

/// The prefix of the log that `key` would count. `None` if it cannot be a counter.
pub fn prefix_of_counter(key: &[u8]) -> Option<&[u8]> {
    key.strip_suffix(&[COUNTER_SUFFIX])
}

/// The key of entry `number`, which is at least 1.
pub fn entry(prefix: &[u8], number: u64) -> Bytes {
    let digits = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
    [prefix, &[INTEGER_ZERO + digits.len() as u8], digits].concat().into()
}

/// All keys that an append may write: the entries and the counter.
pub fn span(prefix: &[u8]) -> KeyRange {
    KeyRange::new(entry(prefix, 1), [prefix, &[COUNTER_SUFFIX, 0]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_sort_by_number_and_before_the_counter() {
        let mut keys = [1, 255, 256, 65_536, u64::MAX].map(|number| entry(b"log", number)).to_vec();
        assert_eq!(keys[2], &b"log\x16\x01\x00"[..]);
        keys.push(counter(b"log"));
        assert!(keys.is_sorted());
        assert!(keys.iter().all(|key| span(b"log").contains(key)));
        assert_eq!(prefix_of_counter(&keys[5]), Some(&b"log"[..]));
    }
}
