//! Reads, writes, drains, lock scans and ingestions on different threads.

use cribwork_testkit::threads::{explore, join};

use super::*;

/// Whether key 1 is locked, and the timestamp of its newest commit.
fn state(cache: &WriteBack) -> (bool, Option<u64>) {
    let snapshot = cache.data_snapshot();
    let is_locked = snapshot.get(Cf::Lock, &lock_key(1)).unwrap().is_some();
    let commit_ts = |row: Row| key::split_versioned(&row.0).unwrap().1.get();
    (is_locked, newest(&*snapshot, 1).map(commit_ts))
}

#[test]
fn a_read_during_a_commit_sees_one_instant_and_caches_nothing_stale() {
    explore(|| {
        let cache = indexed(MemoryEngine::new());
        cache.write(&prewrite(1)).unwrap();
        let (during, ()) = join(|| state(&cache), || cache.write(&commit(1, 7)).unwrap());
        assert!(matches!(during, (true, None) | (false, Some(7))), "a read saw half a commit");
        assert_eq!(state(&cache), (false, Some(7)), "a read cached a stale version");
    });
}

#[test]
fn a_snapshot_during_a_drain_has_the_buffered_rows() {
    explore(|| {
        let cache = indexed(MemoryEngine::new());
        cache.write_buffered(&prewrite(1)).unwrap();
        let drain = || cache.shared.drain().unwrap();
        let write = || cache.write_buffered(&commit(1, 7)).unwrap();
        let (during, _) = join(|| state(&cache), || join(drain, write));
        assert!(matches!(during, (true, None) | (false, Some(7))), "a drain hid a buffered row");
        drain();
        assert_eq!(state(&cache), (false, Some(7)));
    });
}

#[test]
fn a_snapshot_has_whole_batches_in_their_order() {
    let put = |value: &'static str| {
        batch_of(|batch| [1, 2].into_iter().for_each(|it| batch.put(Cf::Lock, lock_key(it), value)))
    };
    let values = |cache: &WriteBack| {
        let snapshot = cache.data_snapshot();
        [1, 2].map(|name| snapshot.get(Cf::Lock, &lock_key(name)).unwrap())
    };
    explore(move || {
        let cache = indexed(MemoryEngine::new());
        cache.write_buffered(&prewrite(1)).unwrap();
        let write = || {
            cache.write(&put("second")).unwrap();
            cache.write_buffered(&put("third")).unwrap();
        };
        let ([one, two], ()) = join(|| values(&cache), write);
        let is_first = one.as_deref() == Some(b"lock") && two.is_none();
        assert!(is_first || one == two, "a read saw half a batch");
        assert_eq!(values(&cache), ["third"; 2].map(|it| Some(it.into())));
    });
}

#[test]
fn a_lock_that_is_written_during_a_scan_is_found() {
    explore(|| {
        let cache = WriteBack::new(MemoryEngine::new(), BLOCK_CACHE_BYTES);
        join(|| cache.shared.cached.scan_locks(), || cache.write(&prewrite(1)).unwrap());
        assert_eq!(state(&cache), (true, None), "the index hides a lock");
    });
}

#[test]
fn reads_and_scans_during_an_ingestion_hide_none_of_its_rows() {
    for (cf, key, expected) in
        [(Cf::Lock, lock_key(1), (true, None)), (Cf::Write, version(1, 7), (false, Some(7)))]
    {
        explore(move || {
            let cache = indexed(MemoryEngine::new());
            let incoming = cache.incoming().unwrap();
            incoming.append(1, &batch_of(|batch| batch.put(cf, key.clone(), "\x01P"))).unwrap();
            incoming.finish(1).unwrap();
            let fill = || (cache.shared.cached.scan_locks(), state(&cache));
            join(fill, || incoming.ingest(1, cf, 0..1).unwrap());
            assert_eq!(state(&cache), expected, "a cache hides an ingested row");
        });
    }
}
