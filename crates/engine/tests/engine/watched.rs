//! The first failure of a store is reported, whichever operation hits it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{Engine, EngineError, MemoryEngine, Watched};
use cribwork_types::{Cf, KeyRange, WriteBatch};

/// An engine that fails every sync, every cursor move, and reads of the key `bad`.
fn damaged() -> Arc<HookedEngine> {
    let engine = HookedEngine::new(MemoryEngine::new());
    engine.set_hook(|operation| match operation {
        Operation::Sync => Err(EngineError::Io { what: "sync", detail: "EIO".to_owned() }),
        Operation::Get(_, b"bad") | Operation::CursorMove(_) => {
            Err(EngineError::Corruption { what: "read", detail: "a flipped bit".to_owned() })
        }
        _ => Ok(()),
    });
    engine
}

fn watched() -> (Arc<Watched>, Arc<AtomicUsize>) {
    let reports = Arc::new(AtomicUsize::new(0));
    let count = reports.clone();
    let hook = Arc::new(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
    });
    (Watched::new(damaged(), hook), reports)
}

#[test]
fn every_failing_operation_is_reported_once_and_returned() {
    let ways: [fn(&Watched) -> bool; 10] = [
        |engine| engine.get(Cf::Raw, b"bad").is_err(),
        |engine| engine.sync().is_err(),
        |engine| engine.flush().is_err(),
        |engine| engine.snapshot().get(Cf::Raw, b"bad").is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).seek_to_first().is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).seek_to_last().is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).seek(b"a").is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).seek_for_prev(b"a").is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).next().is_err(),
        |engine| engine.snapshot().cursor(Cf::Raw, &KeyRange::all()).prev().is_err(),
    ];
    for (number, way) in ways.into_iter().enumerate() {
        let (engine, reports) = watched();
        assert!(way(&engine) && way(&engine), "way {number} returns the error");
        assert_eq!(reports.load(Ordering::Relaxed), 1, "way {number} is reported once");
    }
}

#[test]
fn caller_errors_are_not_reported() {
    let (engine, reports) = watched();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, vec![0; 100_000], "too long a key");
    assert!(matches!(engine.write(&batch), Err(EngineError::KeyTooLong { .. })));
    assert_eq!(engine.get(Cf::Raw, b"good"), Ok(None));
    assert_eq!(reports.load(Ordering::Relaxed), 0);
}

#[test]
fn a_failed_sync_is_not_a_success() {
    assert!(watched().0.sync().is_err(), "a failed sync was reported as a success");
}

#[test]
fn a_damaged_row_is_not_absent() {
    assert_ne!(watched().0.get(Cf::Raw, b"bad"), Ok(None), "a damaged row was reported as absent");
}
