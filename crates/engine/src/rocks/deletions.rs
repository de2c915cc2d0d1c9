//! Tracks the spans with deletions, so that the store knows where compaction may reclaim space.
//!
//! Nothing is persisted: after a restart the spans are rebuilt from the tombstones in table files. The spans may cover
//! more than was deleted, never less.

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch, namespace};
use parking_lot::Mutex;
use rocksdb::LiveFile;

/// Maximum spans per column family. Beyond that, the closest neighbours are merged.
const SPANS_MAX: usize = 1024;
/// Bytes kept of a bound. Longer bounds are rounded outwards.
const BOUND_BYTES_MAX: usize = 64;
/// Column families whose values can be large, like those of namespaces. For the others, only range deletions are
/// tracked.
const LARGE_VALUES: [Cf; 4] = [Cf::Default, Cf::Raw, Cf::RawLock, Cf::RawWrite];

/// The spans of user data with deletions since they were last taken.
#[derive(Default)]
pub(crate) struct Deletions {
    /// Indexed by column family.
    spans: Mutex<[Vec<KeyRange>; Cf::ALL.len()]>,
    /// All range deletions of this process, in the same form.
    cleared: Mutex<[Vec<KeyRange>; Cf::ALL.len()]>,
}

impl Deletions {
    /// Starts from the table files that may hold tombstones.
    pub(crate) fn in_files(files: &[LiveFile]) -> Self {
        let deletions = Self::default();
        for (cf, tracked) in namespace::data_spans(&KeyRange::all()) {
            let files = files.iter().filter(|file| file.column_family_name == cf.name());
            let last_level = files.clone().map(|file| file.level).max().unwrap_or_default();
            // RocksDB loads the counts of only some files at start, and reports no entries for the others.
            let is_unknown = |file: &LiveFile| {
                file.num_entries == 0 && (file.level < last_level || file.level == 0)
            };
            for file in files.filter(|file| file.num_deletions > 0 || is_unknown(file)) {
                let start = file.start_key.as_deref().unwrap_or_default();
                let end = file.end_key.as_deref().map_or_else(Bytes::new, bound_above);
                let span = KeyRange::new(start.to_vec(), end).intersection(&tracked);
                if !span.is_empty() {
                    deletions.add(cf, &span.start, span.end);
                }
            }
        }
        deletions
    }

    /// Records the deletions of a written batch.
    pub(crate) fn record(&self, batch: &WriteBatch) {
        let area = namespace::area();
        for mutation in &batch.mutations {
            match mutation {
                Mutation::Delete { cf, key }
                    if LARGE_VALUES.contains(cf) || (*cf == Cf::Meta && area.contains(key)) =>
                {
                    self.add(*cf, key, bound_above(key));
                }
                Mutation::DeleteRange { cf, range }
                    if Cf::DATA.contains(cf) || (*cf == Cf::Meta && area.overlaps(range)) =>
                {
                    let end = match range.end.len() <= BOUND_BYTES_MAX {
                        true => Bytes::copy_from_slice(&range.end),
                        false => bound_above(&range.end),
                    };
                    push(&mut self.cleared.lock()[*cf as usize], &range.start, end.clone());
                    self.add(*cf, &range.start, end);
                }
                _ => {}
            }
        }
    }

    /// Returns and clears the spans of `cf`.
    pub(crate) fn take(&self, cf: Cf) -> Vec<KeyRange> {
        std::mem::take(&mut self.spans.lock()[cf as usize])
    }

    /// True if this process may have deleted a range that overlaps `range`.
    pub(crate) fn has_cleared(&self, cf: Cf, range: &KeyRange) -> bool {
        self.cleared.lock()[cf as usize].iter().any(|span| span.overlaps(range))
    }

    /// Records the span from `start` to `end`.
    pub(crate) fn add(&self, cf: Cf, start: &[u8], end: Bytes) {
        push(&mut self.spans.lock()[cf as usize], start, end);
    }
}

fn push(spans: &mut Vec<KeyRange>, start: &[u8], end: Bytes) {
    // A copy, because a key shares its allocation with the whole Raft entry.
    let start = Bytes::copy_from_slice(&start[..start.len().min(BOUND_BYTES_MAX)]);
    if spans.len() >= SPANS_MAX {
        *spans = join_closest(std::mem::take(spans), SPANS_MAX / 2);
    }
    spans.push(KeyRange { start, end });
}

/// Covers `spans` with at most `count` spans. Keeps the gaps whose bounds have the shortest common prefix,
/// so that the keys between two distant groups of deletions stay unmarked.
fn join_closest(mut spans: Vec<KeyRange>, count: usize) -> Vec<KeyRange> {
    spans.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    spans.dedup_by(|right, left| {
        let touches = left.end.is_empty() || right.start <= left.end;
        if touches {
            *left = join(left, right);
        }
        touches
    });
    // The index of the span after each gap.
    let mut gaps: Vec<usize> = (1..spans.len()).collect();
    gaps.sort_by_cached_key(|&at| common_prefix_bits(&spans[at - 1].end, &spans[at].start));
    gaps.truncate(count - 1);
    gaps.sort_unstable();
    let mut joined: Vec<KeyRange> = Vec::new();
    for (at, span) in spans.into_iter().enumerate() {
        match joined.last_mut() {
            Some(left) if gaps.binary_search(&at).is_err() => *left = join(left, &span),
            _ => joined.push(span),
        }
    }
    joined
}

fn common_prefix_bits(a: &[u8], b: &[u8]) -> usize {
    let bytes = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    let bits = a.get(bytes).zip(b.get(bytes)).map_or(0, |(a, b)| (a ^ b).leading_zeros());
    8 * bytes + bits as usize
}

/// The smallest span that covers both; `left` starts first.
fn join(left: &KeyRange, right: &KeyRange) -> KeyRange {
    let end = match left.end.is_empty() || right.end.is_empty() {
        true => Bytes::new(),
        false => (&left.end).max(&right.end).clone(),
    };
    KeyRange { start: left.start.clone(), end }
}

/// A short exclusive bound above `key`; empty for the end of the column family.
fn bound_above(key: &[u8]) -> Bytes {
    if key.len() < BOUND_BYTES_MAX {
        return [key, &[0]].concat().into();
    }
    match key[..BOUND_BYTES_MAX].iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&key[..last], &[key[last] + 1]].concat().into(),
        None => Bytes::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_bounded_and_covers_every_deleted_key() {
        let deletions = Deletions::default();
        let key = |number: u32| {
            let head = number.wrapping_mul(2_654_435_761).to_be_bytes();
            [&head[..], &vec![0xFF; number as usize % 100]].concat()
        };
        let mut keys: Vec<Vec<u8>> = (0..3 * SPANS_MAX as u32).map(key).collect();
        keys.push(vec![0xFF; 200]);
        let mut batch = WriteBatch::new();
        keys.iter().for_each(|key| batch.delete(Cf::Raw, key.clone()));
        deletions.record(&batch);
        let spans = deletions.take(Cf::Raw);
        assert!(spans.len() <= SPANS_MAX);
        assert!(spans.iter().all(|it| it.start.len().max(it.end.len()) <= BOUND_BYTES_MAX));
        assert!(keys.iter().all(|key| spans.iter().any(|span| span.contains(key))));
        assert_eq!(deletions.take(Cf::Raw), []);
    }

    #[test]
    fn steady_deletions_in_two_places_leave_the_keys_between_them_unmarked() {
        let (deletions, mut batch) = (Deletions::default(), WriteBatch::new());
        let key = |number: usize| format!("{}/{number:08}", ["a", "z", "z"][number % 3]);
        let keys: Vec<String> = (0..8 * SPANS_MAX).map(key).collect();
        keys.iter().for_each(|key| batch.delete(Cf::Raw, key.clone()));
        deletions.record(&batch);
        let spans = deletions.take(Cf::Raw);
        let is_marked = |key: &str| spans.iter().any(|span| span.contains(key.as_bytes()));
        assert!(keys.iter().all(|key| is_marked(key)));
        assert!(!is_marked("m"));
    }

    #[test]
    fn releasing_locks_and_purging_logs_are_not_noted() {
        let (deletions, mut batch) = (Deletions::default(), WriteBatch::new());
        batch.delete(Cf::Lock, "key");
        batch.delete_range(Cf::Raft, KeyRange::all());
        batch.delete_range(Cf::Write, KeyRange::new("a", ""));
        deletions.record(&batch);
        assert_eq!((deletions.take(Cf::Lock), deletions.take(Cf::Raft)), (vec![], vec![]));
        assert_eq!(deletions.take(Cf::Write), [KeyRange::new("a", "")]);
    }

    #[test]
    fn deletions_in_namespaces_are_noted_but_not_those_in_placement_tables() {
        let (deletions, mut batch) = (Deletions::default(), WriteBatch::new());
        let row = [&namespace::area().start[..], b"row"].concat();
        batch.delete(Cf::Meta, "r1");
        batch.delete_range(Cf::Meta, namespace::placement_span());
        batch.delete(Cf::Meta, row.clone());
        batch.delete_range(Cf::Meta, namespace::area());
        deletions.record(&batch);
        let single = KeyRange::new(row.clone(), bound_above(&row));
        assert_eq!(deletions.take(Cf::Meta), [single, namespace::area()]);
    }
}
