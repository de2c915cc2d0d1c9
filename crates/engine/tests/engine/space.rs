//! Finding and reclaiming the space of deleted values.

use std::path::Path;
use std::sync::Arc;

use cribwork_engine::{Engine, EngineOptions, RocksEngine, Watched};
use cribwork_types::{Cf, KeyRange, WriteBatch};

const VALUES: u8 = 32;
const VALUE_BYTES: u64 = 128 << 10;

fn open(dir: &Path) -> Arc<Watched> {
    let engine = RocksEngine::open(dir, EngineOptions::small()).unwrap();
    Watched::new(engine, Arc::new(|error| panic!("{error}")))
}

/// Writes incompressible values under the keys `[1]` to `[VALUES]` to table files.
fn fill(engine: &dyn Engine) {
    let (mut batch, mut state) = (WriteBatch::new(), 1_u64);
    for key in 1..=VALUES {
        let value = (0..VALUE_BYTES).map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as u8
        });
        batch.put(Cf::Raw, vec![key], value.collect::<Vec<_>>());
    }
    engine.write(&batch).unwrap();
    engine.flush().unwrap();
}

#[test]
fn deleted_values_are_found_and_reclaimed_also_after_a_restart() {
    let all = KeyRange::all();
    for (by_range, restart) in [(false, false), (false, true), (true, false), (true, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut engine = open(dir.path());
        fill(&*engine);
        assert!(!engine.is_worth_compacting(Cf::Raw, &all).unwrap());
        let mut batch = WriteBatch::new();
        match by_range {
            true => batch.delete_range(Cf::Raw, KeyRange::new(vec![2], "")),
            false => (2..=VALUES).for_each(|key| batch.delete(Cf::Raw, vec![key])),
        }
        engine.write(&batch).unwrap();
        engine.sync().unwrap();
        if restart {
            drop(engine);
            engine = open(dir.path());
        }
        let spans = engine.take_deleted_spans(Cf::Raw);
        assert!((2..=VALUES).all(|key| spans.iter().any(|span| span.contains(&[key]))));
        assert!(engine.is_worth_compacting(Cf::Raw, &all).unwrap());
        engine.compact(Cf::Raw, &all).unwrap();
        assert!(engine.approximate_size_bytes(Cf::Raw, &all) < 2 * VALUE_BYTES);
        assert!(engine.get(Cf::Raw, &[1]).unwrap().is_some());

        drop(engine);
        assert_eq!(open(dir.path()).take_deleted_spans(Cf::Raw), [], "no tombstone is left");
    }
}

#[test]
fn a_few_deleted_values_are_not_worth_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    fill(&*engine);
    let mut batch = WriteBatch::new();
    (1..=4).for_each(|key| batch.delete(Cf::Raw, vec![key]));
    engine.write(&batch).unwrap();
    assert!(!engine.is_worth_compacting(Cf::Raw, &KeyRange::all()).unwrap());
}
