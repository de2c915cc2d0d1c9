//! The size of a span, and the keys that divide it evenly.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};

use super::part::{Part, Size};
use super::row::unversioned;

/// A sample of a file must weigh at most a piece divided by this, or the cuts would be too uneven.
const SAMPLES_PER_PIECE_MIN: u64 = 3;

/// How the data of a span is spread over its keys.
///
/// Overwritten and deleted rows count until a compaction drops them, unless the profile comes from a scan.
#[derive(Clone, Debug, Default)]
pub struct SizeProfile {
    samples: Vec<Sample>,
}

/// The rows of one part that lie in the span.
#[derive(Clone, Debug)]
struct Sample {
    cf: Cf,
    /// The first key, without a timestamp. `None` unless it is above the start of the span.
    key: Option<Bytes>,
    size: Size,
    /// False if a scan could divide it further.
    is_finest: bool,
}

impl SizeProfile {
    /// The size of the whole span.
    pub fn total(&self) -> Size {
        let mut total = Size::default();
        self.samples.iter().for_each(|sample| total += sample.size);
        total
    }

    /// Takes in the profile of another column family of the same span.
    pub fn add(&mut self, other: SizeProfile) {
        self.samples.extend(other.samples);
    }

    /// The keys that divide the span into at most `pieces` of about equal weight, in order, each with the column family
    /// that has it. They have no timestamp, and lie above the start of the span.
    ///
    /// `None` if the samples are too coarse, which those of [`scan_sizes`](crate::scan_sizes) never are.
    pub fn cuts(&self, pieces: usize, weigh: impl Fn(Size) -> u64) -> Option<Vec<(Cf, Bytes)>> {
        let pieces = pieces.max(1) as u64;
        let total = self.samples.iter().map(|it| weigh(it.size)).fold(0, u64::saturating_add);
        let piece = total.div_ceil(pieces).max(1);
        let is_coarse =
            |it: &Sample| !it.is_finest && weigh(it.size) > piece / SAMPLES_PER_PIECE_MIN;
        if self.samples.iter().any(is_coarse) {
            return None;
        }
        let mut samples: Vec<&Sample> = self.samples.iter().collect();
        samples.sort_by(|a, b| a.key.cmp(&b.key));
        let (mut cuts, mut before, mut current) = (Vec::new(), 0_u64, 0);
        for same_key in samples.chunk_by(|a, b| a.key == b.key) {
            let weight = same_key.iter().map(|it| weigh(it.size)).fold(0, u64::saturating_add);
            // A sample belongs to the piece that has its middle.
            let own = (before.saturating_add(weight / 2) / piece).min(pieces - 1);
            if let Some(key) = &same_key[0].key
                && own > current
                && before > 0
            {
                cuts.push((same_key[0].cf, key.clone()));
                current = own;
            }
            before = before.saturating_add(weight);
        }
        Some(cuts)
    }

    /// The profile of rows that a scan has read within `range`.
    pub(crate) fn of_scan(cf: Cf, range: &KeyRange, parts: &[Part]) -> Self {
        let sample = |part: &Part| Sample { is_finest: true, ..Sample::of(cf, range, part, 1.0) };
        Self { samples: parts.iter().map(sample).collect() }
    }

    /// The profile of the `parts` of files, which may reach beyond `range`.
    ///
    /// The share of a part that straddles a bound follows from its keys. Where that could be far off, `measure` gives
    /// the bytes of all parts within the range, from the files' indexes, if those can tell.
    pub(crate) fn of_files<'a>(
        cf: Cf,
        range: &KeyRange,
        parts: impl Iterator<Item = &'a Part>,
        measure: impl FnOnce() -> Option<u64>,
    ) -> Self {
        let overlaps = |part: &&Part| {
            part.last[..] >= range.start[..]
                && (range.end.is_empty() || part.first[..] < range.end[..])
        };
        let (inside, straddling): (Vec<&Part>, Vec<&Part>) = parts
            .filter(overlaps)
            .partition(|part| range.contains(&part.first) && range.contains(&part.last));
        let bytes = |parts: &[&Part]| parts.iter().map(|part| part.size.bytes).sum::<u64>();
        let (sure, unsure) = (bytes(&inside), bytes(&straddling));
        let measured = (unsure > sure / 2).then(measure).flatten();
        let measured =
            measured.map(|bytes| (bytes.saturating_sub(sure) as f64 / unsure as f64).min(1.0));
        let share = |part: &Part| measured.unwrap_or_else(|| share_by_keys(part, range));
        let inside = inside.iter().map(|part| Sample::of(cf, range, part, 1.0));
        let straddling = straddling.iter().map(|part| Sample::of(cf, range, part, share(part)));
        Self { samples: inside.chain(straddling).collect() }
    }
}

impl Sample {
    fn of(cf: Cf, range: &KeyRange, part: &Part, share: f64) -> Self {
        let key = unversioned(cf, &part.first);
        let scaled = |number: u64| (number as f64 * share).ceil() as u64;
        Self {
            cf,
            key: (key > &range.start[..]).then(|| Bytes::copy_from_slice(key)),
            size: Size { bytes: scaled(part.size.bytes), rows: scaled(part.size.rows) },
            is_finest: key == unversioned(cf, &part.last),
        }
    }
}

/// The share of `part` that lies in `range`, if its keys are spread evenly.
fn share_by_keys(part: &Part, range: &KeyRange) -> f64 {
    let shared = part.first.iter().zip(&part.last).take_while(|(a, b)| a == b).count();
    // Only for keys between the part's first and last, which all have the shared prefix.
    let place = |key: &[u8]| {
        let digits = (shared..shared + 6).map(|at| key.get(at).copied().unwrap_or(0));
        digits.fold(0.0, |place, digit| place * 256.0 + f64::from(digit))
    };
    let start = part.first.as_slice().max(&range.start[..]);
    let end = if range.contains(&part.last) { &part.last[..] } else { &range.end[..] };
    let width = place(&part.last) - place(&part.first);
    if width > 0.0 { ((place(end) - place(start)) / width).clamp(0.0, 1.0) } else { 1.0 }
}
