//! Bounds the space of a span's deleted rows from table properties, so that a few deletions cause no scan of the span.

use cribwork_types::{Cf, KeyRange};
use rocksdb::properties::{NUM_DELETES_ACTIVE_MEM_TABLE, NUM_DELETES_IMM_MEM_TABLES};

use super::database::Database;
use super::summaries;
use crate::EngineError;
use crate::summary::part::Part;

/// A range deletion of a quarter of a span's bytes removes some of this many evenly spaced rows.
const SAMPLES: u64 = 16;
/// Bytes that a table file adds to a row and to its tombstone, at most.
const ROW_OVERHEAD_BYTES: u64 = 32;

/// False if the point deletions in `range`, and the range deletions in its table files, cannot have removed `bytes`.
pub(super) fn may_take(
    database: &Database,
    cf: Cf,
    range: &KeyRange,
    bytes: u64,
) -> Result<bool, EngineError> {
    // Counted before the files are listed, so that a flush hides none.
    let recent = [NUM_DELETES_ACTIVE_MEM_TABLE, NUM_DELETES_IMM_MEM_TABLES];
    let recent: u64 = recent.into_iter().map(|name| database.property(cf, name)).sum();
    let files = summaries::in_range(database, cf, range).1;
    let tombstones = recent + files.iter().map(|file| file.point_deletions).sum::<u64>();
    let deletes_ranges = files.iter().any(|file| file.range_deletions > 0);
    if files.iter().any(|file| !file.is_known) {
        return Ok(tombstones > 0 || deletes_ranges);
    }
    // A tombstone may hide a row in each of the sorted runs below it, but the upper runs are small.
    let row_bytes = files.iter().map(|file| file.row_bytes_max).max().unwrap_or_default();
    if tombstones.saturating_mul(2 * (row_bytes + ROW_OVERHEAD_BYTES)) >= bytes {
        return Ok(true);
    }
    if !deletes_ranges {
        return Ok(false);
    }
    // The properties do not say which keys a range deletion covers.
    let parts = files.iter().flat_map(|file| &file.parts);
    let mut parts: Vec<&Part> = parts.filter(|part| range.contains(&part.last)).collect();
    parts.sort_unstable_by(|a, b| a.last.cmp(&b.last));
    let step = (parts.iter().map(|part| part.size.bytes).sum::<u64>() / SAMPLES).max(1);
    let mut passed = 0;
    for part in &parts {
        let before = passed / step;
        passed += part.size.bytes;
        if passed / step > before {
            let row = database.db.get_pinned_cf(&database.family(cf), &part.last);
            if row.map_err(|error| EngineError::from_rocks("read", error))?.is_none() {
                return Ok(true);
            }
        }
    }
    // So few parts say little, and are quickly read.
    Ok((parts.len() as u64) < SAMPLES)
}

#[cfg(test)]
mod tests {
    use cribwork_types::{SplitMix64, WriteBatch};
    use rocksdb::perf::{PerfContext, PerfMetric};

    use super::*;
    use crate::{Engine, EngineOptions, RocksEngine};

    #[test]
    fn a_few_deletions_cause_no_scan_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let (engine, mut random) = (open(), SplitMix64::new(1));
        let (key, all) = (|number: u32| number.to_be_bytes().to_vec(), KeyRange::all());
        let write = |engine: &RocksEngine, fill: &mut dyn FnMut(&mut WriteBatch)| {
            let mut batch = WriteBatch::new();
            fill(&mut batch);
            engine.write(&batch).unwrap();
        };
        write(&engine, &mut |batch| {
            for number in 0..8000 {
                let value = (0..128).flat_map(|_| random.next_u64().to_be_bytes());
                batch.put(Cf::Raw, key(number), value.collect::<Vec<_>>());
            }
        });
        engine.compact(Cf::Raw, &all).unwrap();
        let check = |engine: &RocksEngine| {
            let mut counts = PerfContext::default();
            counts.reset();
            let is_worth = engine.is_worth_compacting(Cf::Raw, &all).unwrap();
            (is_worth, counts.metric(PerfMetric::BlockReadByte) >> 20)
        };
        write(&engine, &mut |batch| (0..20).for_each(|at| batch.delete(Cf::Raw, key(at * 397))));
        assert_eq!(check(&engine), (false, 0));

        let mut engine = engine;
        for (end, is_worth) in [(3, false), (3000, true)] {
            write(&engine, &mut |batch| {
                batch.delete_range(Cf::Raw, KeyRange::new(key(1), key(end)))
            });
            engine.sync().unwrap();
            drop(engine);
            engine = open();
            let found = check(&engine);
            assert!(found.0 == is_worth && (is_worth || found.1 == 0), "{end}: {found:?}");
        }
    }
}
