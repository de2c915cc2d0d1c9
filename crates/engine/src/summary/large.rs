//! What decides whether large values suit blob files: whether they expire, and whether they compress.

use std::ffi::CStr;

use cribwork_types::Cf;

use super::row::Times;

/// The smallest large value. It would fill a block of a table file, so a read of it gains nothing from its neighbours.
pub(crate) const LARGE_BYTES_MIN: usize = 16 << 10;
/// The table property with the [`LargeValues`] of a file. Files of older releases lack it, and those releases ignore it.
pub(crate) const LARGE_PROPERTY: &CStr = c"cribwork.large.1";
/// This much of each value is compressed, to estimate what LZ4 saves.
const SAMPLE_BYTES: usize = 4 << 10;
/// Values count as compressible if LZ4 saves more than their size divided by this, and more than the second limit.
const SAVED_DIVISOR: u64 = 4;
const SAVED_BYTES_MIN: u64 = 4 << 20;

/// Counts of some large values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LargeValues {
    pub(crate) bytes: u64,
    /// What LZ4 saves of that.
    pub(crate) saved_bytes: u64,
    /// The number of values with an expiry.
    pub(crate) expiring: u64,
}

impl LargeValues {
    /// The counts of one row, which are zero unless its value is large.
    pub(crate) fn of_row(cf: Cf, key: &[u8], value: &[u8]) -> Self {
        if value.len() < LARGE_BYTES_MIN {
            return Self::default();
        }
        let sample = &value[(value.len() - SAMPLE_BYTES) / 2..][..SAMPLE_BYTES];
        let saved = SAMPLE_BYTES.saturating_sub(lz4_flex::block::compress(sample).len());
        Self {
            bytes: value.len() as u64,
            saved_bytes: (saved * value.len() / SAMPLE_BYTES) as u64,
            expiring: u64::from(!Times::of_row(cf, key, value).is_none()),
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.saved_bytes += other.saved_bytes;
        self.expiring += other.expiring;
    }

    pub(crate) fn are_compressible(self) -> bool {
        self.saved_bytes > SAVED_BYTES_MIN.max(self.bytes / SAVED_DIVISOR)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        [self.bytes, self.saved_bytes, self.expiring].map(u64::to_be_bytes).concat()
    }

    /// `None` if `input` is not what [`Self::encode`] writes.
    pub(crate) fn decode(input: &[u8]) -> Option<Self> {
        let (&[bytes, saved_bytes, expiring], []) = input.as_chunks() else { return None };
        let [bytes, saved_bytes, expiring] = [bytes, saved_bytes, expiring].map(u64::from_be_bytes);
        Some(Self { bytes, saved_bytes, expiring })
    }
}
