//! An order-independent digest of key-value pairs.

use std::fmt;
use std::iter::Sum;

use cribwork_types::codec::put_bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_128;

/// Summarises a set of pairs. Digests of disjoint sets add up, so the result does not depend on how the keys are
/// divided into files or ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Digest {
    /// The number of pairs.
    pub rows: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
    /// The wrapping sum of the hashes of the pairs.
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub hash: u128,
}

impl Digest {
    /// Adds one pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        // The key's length keeps ("ab", "c") distinct from ("a", "bc").
        let mut pair = Vec::with_capacity(4 + key.len() + value.len());
        put_bytes(&mut pair, key);
        pair.extend_from_slice(value);
        self.rows += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.hash = self.hash.wrapping_add(XxHash3_128::oneshot(&pair));
    }
}

impl Sum for Digest {
    fn sum<I: Iterator<Item = Self>>(digests: I) -> Self {
        digests.fold(Self::default(), |total, next| Self {
            rows: total.rows + next.rows,
            bytes: total.bytes + next.bytes,
            hash: total.hash.wrapping_add(next.hash),
        })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} rows, {} bytes, digest {:032x}", self.rows, self.bytes, self.hash)
    }
}

fn to_hex<S: Serializer>(hash: &u128, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(&format_args!("{hash:032x}"))
}

fn from_hex<'de, D: Deserializer<'de>>(input: D) -> Result<u128, D::Error> {
    u128::from_str_radix(&String::deserialize(input)?, 16).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> Digest {
        let mut digest = Digest::default();
        pairs.iter().for_each(|(key, value)| digest.add(key.as_bytes(), value.as_bytes()));
        digest
    }

    #[test]
    fn order_and_grouping_do_not_matter() {
        let parts = [of(&[("b", "2")]), of(&[]), of(&[("a", "1")])];
        assert_eq!(parts.into_iter().sum::<Digest>(), of(&[("a", "1"), ("b", "2")]));
    }

    #[test]
    fn swapped_values_and_moved_bytes_do() {
        assert_ne!(of(&[("a", "1"), ("b", "2")]), of(&[("a", "2"), ("b", "1")]));
        assert_ne!(of(&[("ab", "c")]), of(&[("a", "bc")]));
    }
}
