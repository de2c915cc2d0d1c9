//! What decides whether large values suit blob files: whether they expire, and whether they compress.

use std::ffi::CStr;

use cribwork_types::Cf;

use super::row::Times;

/// The smallest large value. It would fill a block of a table file, so a read of it gains nothing from its neighbours.
pub(crate) const LARGE_BYTES_MIN: usize = 16 << 10;
/// The table property with the [`LargeValues`] of a file. Files of older releases lack it, and those releases ignore it.
pub(crate) const LARGE_PROPERTY: &CStr = c"cribwork.large.1";
/// This much of a value is compressed, to estimate what LZ4 saves. It is as far as LZ4 looks back for repeats.
const SAMPLE_BYTES_MAX: usize = 64 << 10;
/// The samples take the bytes of all large values divided by this, and at most the second limit more.
const SAMPLED_DIVISOR: usize = 4;
const SAMPLED_AHEAD_BYTES: usize = 512 << 10;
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

/// Counts large values. It compresses some, and assumes that each of the others is like the last of those.
#[derive(Default)]
pub(crate) struct Sampler {
    /// By how many bytes the samples are ahead of their share.
    ahead_bytes: usize,
    /// The fraction that LZ4 has saved of the last sample.
    saved: f64,
}

impl Sampler {
    /// The counts of one row, which are zero unless its value is large.
    pub(crate) fn count(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> LargeValues {
        if value.len() < LARGE_BYTES_MIN {
            return LargeValues::default();
        }
        if self.ahead_bytes < SAMPLED_AHEAD_BYTES {
            let length = value.len().min(SAMPLE_BYTES_MAX);
            let sample = &value[(value.len() - length) / 2..][..length];
            let saved_bytes = length.saturating_sub(lz4_flex::block::compress(sample).len());
            self.saved = saved_bytes as f64 / length as f64;
            self.ahead_bytes += length;
        }
        self.ahead_bytes = self.ahead_bytes.saturating_sub(value.len() / SAMPLED_DIVISOR);
        LargeValues {
            bytes: value.len() as u64,
            saved_bytes: (value.len() as f64 * self.saved) as u64,
            expiring: u64::from(!Times::of_row(cf, key, value).is_none()),
        }
    }
}

impl LargeValues {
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
