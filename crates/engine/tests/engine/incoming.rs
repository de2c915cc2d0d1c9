//! Incoming files and their ingestion, in both engines.

use std::sync::Arc;

use cribwork_engine::{Engine, EngineError, MemoryEngine, StoppedStore};
use cribwork_types::{Cf, KeyRange};

use crate::support::{RocksDir, batch_of, rows, view_rows};

/// Writes set 7, with rows in two column families, and begins set 8.
fn receive(engine: &dyn Engine) {
    let incoming = engine.incoming().unwrap();
    for (cf, key) in [(Cf::Write, "w"), (Cf::Raw, "b"), (Cf::Raw, "c")] {
        incoming.append(7, &batch_of(|batch| batch.put(cf, key, "new"))).unwrap();
    }
    assert_eq!(incoming.finish(7).unwrap(), [(Cf::Write, 1), (Cf::Raw, 1)]);
    incoming.append(8, &batch_of(|batch| batch.put(Cf::Raw, "x", "v"))).unwrap();
    assert_eq!(rows(engine, Cf::Raw), []);

    let before = engine.snapshot();
    incoming.ingest(7, Cf::Raw, 0..1).unwrap();
    assert_eq!((rows(engine, Cf::Raw).len(), rows(engine, Cf::Write).len()), (2, 0));
    assert_eq!(view_rows(&*before, Cf::Raw).unwrap(), []);
}

/// Continues after [`receive`] and a restart.
fn repeat(engine: &dyn Engine) {
    let incoming = engine.incoming().unwrap();
    assert_eq!(incoming.sets().unwrap(), [7, 8]);
    assert_eq!(rows(engine, Cf::Raw).len(), 2, "an ingestion needs no sync");
    engine.write(&batch_of(|batch| batch.delete_range(Cf::Raw, KeyRange::all()))).unwrap();
    for cf in [Cf::Raw, Cf::Write] {
        incoming.ingest(7, cf, 0..1).unwrap();
    }
    for (set, files) in [(7, 1..2), (8, 0..1), (9, 0..1)] {
        let failed = incoming.ingest(set, Cf::Raw, files);
        assert!(matches!(failed, Err(EngineError::Corruption { .. })), "set {set}: {failed:?}");
    }
    [7, 8].into_iter().for_each(|set| incoming.remove(set).unwrap());
    assert!(incoming.sets().unwrap().is_empty());
    engine.write(&batch_of(|batch| batch.put(Cf::Raw, "b", "newer"))).unwrap();
    engine.sync().unwrap();
}

fn check_end(engine: &dyn Engine) {
    assert_eq!(rows(engine, Cf::Raw), [("b".into(), "newer".into()), ("c".into(), "new".into())]);
    assert_eq!(rows(engine, Cf::Write).len(), 1);
}

#[test]
fn an_ingestion_can_be_repeated_after_a_restart() {
    let dir = RocksDir::new();
    receive(&*dir.open());
    let stopped = StoppedStore::open(dir.path()).unwrap();
    assert_eq!(view_rows(&*stopped.view(), Cf::Raw).unwrap().len(), 2);
    drop(stopped);
    repeat(&*dir.open());
    check_end(&*dir.open());

    let memory = MemoryEngine::new();
    receive(&*memory);
    let memory = memory.crash();
    repeat(&*memory);
    check_end(&*memory.crash());
}

#[test]
fn a_crash_can_keep_an_ingestion_and_lose_an_earlier_write() {
    let engine = MemoryEngine::new();
    engine.write(&batch_of(|batch| batch.put(Cf::State, "record", "v"))).unwrap();
    receive(&*engine);
    let engine = engine.crash();
    assert_eq!((rows(&*engine, Cf::State).len(), rows(&*engine, Cf::Raw).len()), (0, 2));
}

#[test]
fn keys_out_of_order_are_refused() {
    let dir = RocksDir::new();
    let engines: [Arc<dyn Engine>; 2] = [dir.open(), MemoryEngine::new()];
    for incoming in engines.iter().map(|engine| engine.incoming().unwrap()) {
        let append = |key| incoming.append(1, &batch_of(|batch| batch.put(Cf::Raw, key, "v")));
        assert!(append("b").is_ok() && append("a").is_err());
    }
}

#[test]
fn incoming_files_count_as_used_space() {
    let dir = RocksDir::new();
    let engine = dir.open();
    let (incoming, before) = (engine.incoming().unwrap(), engine.used_bytes());
    let mut random = cribwork_types::SplitMix64::new(1);
    let value: Vec<u8> = (0..1 << 17).flat_map(|_| random.next_u64().to_be_bytes()).collect();
    incoming.append(1, &batch_of(|batch| batch.put(Cf::Raw, "k", value))).unwrap();
    incoming.finish(1).unwrap();
    assert!(engine.used_bytes() > before + (1 << 20));
    incoming.remove(1).unwrap();
    assert!(engine.used_bytes() < before + (1 << 19));
}
