//! A checksum over raw pairs that is independent of range boundaries.

use cribwork_types::{Cf, KeyRange};

use super::RawValue;
use crate::{MvccError, ReadView};

/// The checksum and totals of a set of pairs. Combine disjoint sets with [`RawChecksum::merge`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawChecksum {
    /// XOR, over all pairs, of the CRC-64/XZ of key followed by value, as in TiKV.
    pub checksum: u64,
    /// Number of pairs.
    pub total_kvs: u64,
    /// Bytes of keys and values.
    pub total_bytes: u64,
}

impl RawChecksum {
    /// Adds one pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = crc64fast::Digest::new();
        digest.write(key);
        digest.write(value);
        self.checksum ^= digest.sum64();
        self.total_kvs += 1;
        self.total_bytes += (key.len() + value.len()) as u64;
    }

    /// Adds another set of pairs.
    pub fn merge(&mut self, other: RawChecksum) {
        self.checksum ^= other.checksum;
        self.total_kvs += other.total_kvs;
        self.total_bytes += other.total_bytes;
    }
}

/// The checksum of the pairs of `range` (plain keys) that have not expired at `now_ms`.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn raw_checksum(
    view: &dyn ReadView,
    cf: Cf,
    range: &KeyRange,
    now_ms: u64,
) -> Result<RawChecksum, MvccError> {
    let mut sum = RawChecksum::default();
    if range.is_empty() {
        return Ok(sum);
    }
    let mut cursor = view.cursor(cf, range);
    let mut more = cursor.seek_to_first()?;
    while more {
        let stored = RawValue::parse(cursor.value())?;
        if !stored.is_expired(now_ms) {
            sum.add(cursor.key(), stored.value);
        }
        more = cursor.next()?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(key: &[u8], value: &[u8]) -> u64 {
        let mut sum = RawChecksum::default();
        sum.add(key, value);
        sum.checksum
    }

    #[test]
    fn matches_known_crc64_xz_values() {
        assert_eq!(checksum(b"", b""), 0);
        assert_eq!(checksum(b"123456789", b""), 0x995D_C9BB_DF19_39FA);
        assert_eq!(checksum(b"1234", b"56789"), 0x995D_C9BB_DF19_39FA);
        // Long enough for the SIMD code path.
        let long: Vec<u8> = (0..1000_u32).map(|byte| byte as u8).collect();
        assert_eq!(checksum(b"key", &long), 0xDE0E_4D7A_6B04_4859);
    }
}
