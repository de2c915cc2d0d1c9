//! The keys of a case, and the ranges that divide them evenly.

use bytes::Bytes;
use cribwork_types::key_shape::{KeyShape, LONG_PREFIX};
use cribwork_types::{SplitMix64, key};

use crate::case::{Case, Workload};

impl Case {
    /// Without a shape, 16 bytes that differ in the first two.
    pub(crate) fn key(self, number: u64) -> Bytes {
        let hash = SplitMix64::new(number).next_u64();
        let Some(shape) = self.shape else {
            return [&(hash as u16).to_be_bytes(), format!("{number:014}").as_bytes()]
                .concat()
                .into();
        };
        let position = if shape.ascends() { share(number, self.keys) } else { hash as u32 };
        [prefixed(shape, position), format!("/{number}").into()].concat().into()
    }

    /// Like a key without a shape, but consecutive numbers visit the ranges in turn.
    pub(crate) fn key_in_next_range(self, number: u64) -> Bytes {
        let position = share(number % u64::from(self.ranges), self.ranges);
        [&position.to_be_bytes()[..2], format!("{number:014}").as_bytes()].concat().into()
    }

    /// The bounds between the ranges, if the keys share a prefix.
    pub(crate) fn bounds(self) -> Option<Vec<Bytes>> {
        let shape = self.shape?;
        let keys = (1..self.ranges).map(|range| prefixed(shape, share(range.into(), self.ranges)));
        Some(match self.workload {
            Workload::Transfer(_) | Workload::Order => {
                keys.map(|plain| key::encode(&plain).into()).collect()
            }
            // As in a real cluster, raw-only ranges end at the least encoding above their keys.
            Workload::Put | Workload::Wake | Workload::Get => {
                keys.chain([key::encode(&LONG_PREFIX.as_bytes()[..8])]).map(Bytes::from).collect()
            }
        })
    }
}

/// The position of item `index` among `count` that are evenly spaced.
fn share(index: u64, count: u32) -> u32 {
    ((index << 32) / u64::from(count)) as u32
}

fn prefixed(shape: KeyShape, position: u32) -> Vec<u8> {
    let mut key = LONG_PREFIX.as_bytes().to_vec();
    shape.write(position, &mut key);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_keys_of_every_shape_fill_all_ranges() {
        for shape in KeyShape::ALL {
            let case: Case =
                format!("put,ranges=4,keys=400,shape={}", shape.name()).parse().unwrap();
            let (bounds, mut keys) = (case.bounds().unwrap(), [0; 4]);
            for number in 0..400 {
                keys[bounds.partition_point(|bound| *bound <= case.key(number))] += 1;
            }
            assert!(bounds.is_sorted() && keys.iter().all(|count| *count > 70), "{keys:?}");
        }
    }
}
