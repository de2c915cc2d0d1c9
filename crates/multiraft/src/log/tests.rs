//! What is on disk when the process crashes between two log operations.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap and spawn")]

use std::ops::Range;

use cribwork_engine::{LogWriterMetrics, LogWriterOptions, MemoryEngine};
use cribwork_testkit::ManualRuntime;

use super::*;
use crate::format::records::Payload;

const RANGE: RangeId = RangeId(1);

fn at(index: u64) -> LogId {
    LogId { term: 1, index }
}

/// The log of `engine`, with `count` more entries that are durable.
async fn grown(engine: &Arc<MemoryEngine>, count: u64) -> Arc<RangeLog> {
    grown_among(&Arc::new(EntryCaches::new(1 << 20, 1 << 20)), RANGE, engine, count).await
}

/// Like `grown`, for `range`, as one of the logs that share `caches`.
pub(crate) async fn grown_among(
    caches: &Arc<EntryCaches>,
    range: RangeId,
    engine: &Arc<MemoryEngine>,
    count: u64,
) -> Arc<RangeLog> {
    let writer = LogWriter::start(
        engine.clone(),
        ManualRuntime::cooperative(),
        LogWriterOptions::default(),
        LogWriterMetrics::register(&mut Default::default()),
        Arc::new(|error| panic!("{error}")),
    );
    let log = RangeLog::open(range, engine.clone(), writer, caches.clone()).unwrap();
    let first = log.inner.lock().next_index();
    let entry = |index| (at(index), records::encode_entry(1, &Payload::Blank));
    let (told, durable) = oneshot::channel();
    let flushed = Box::new(move |result| drop(told.send(result)));
    log.append((first..first + count).map(entry).collect(), flushed).await.unwrap();
    durable.await.unwrap().unwrap();
    log
}

/// Entries that replace truncated ones may be applied at once. After a crash, the log must not still end in the
/// truncated entries: openraft cannot open such a replica.
#[tokio::test]
async fn a_truncation_is_written_before_it_returns() {
    let engine = MemoryEngine::new();
    let log = grown(&engine, 5).await;

    log.truncate_after(Some(at(1))).await.unwrap();
    // The disk keeps everything that it was handed, and nothing else.
    let crashed = engine.crash_keeping(usize::MAX);
    let last = RangeLog::load(RANGE, crashed.as_ref()).unwrap().last;
    assert_eq!(last, Some(at(1)), "truncated entries returned after a crash");
}

/// Indexes of what is in memory, and of what a read from `first` on finds.
fn held(log: &RangeLog, first: u64) -> (Vec<u64>, Vec<u64>) {
    let index = |(position, _): &(LogId, Bytes)| position.index;
    let tail = log.inner.lock().tail.iter().map(index).collect();
    (tail, log.read(first, u64::MAX).unwrap().iter().map(index).collect())
}

/// Entries that were truncated while in flight are written before those that replace them.
#[tokio::test]
async fn unpersisted_entries_are_never_evicted() {
    let engine = MemoryEngine::new();
    let log = grown(&engine, 3).await;
    let append = async |term| {
        let entry = |index| {
            let position = LogId { term, index };
            (position, records::encode_entry(term, &Payload::Blank))
        };
        log.append((3..6).map(entry).collect(), Box::new(|_| {})).await.unwrap();
    };
    append(1).await;
    log.truncate_after(Some(at(2))).await.unwrap();
    append(2).await;
    log.inner.lock().drop_cache();
    assert_eq!(held(&log, 0), (vec![3, 4, 5], vec![0, 1, 2, 3, 4, 5]));
}

/// A short log is cached completely when it is opened. A longer one reads the rest from the engine.
#[tokio::test]
async fn an_opened_log_caches_its_tail_and_reads_older_entries_from_disk() {
    let all = |indexes: Range<u64>| indexes.collect::<Vec<u64>>();
    let engine = MemoryEngine::new();
    let log = grown(&engine, 10).await;
    log.purge(at(3)).await.unwrap();
    log.writer.barrier().await.unwrap();
    let log = grown(&engine, 1).await;
    assert_eq!(held(&log, 4), (all(4..11), all(4..11)), "nothing that is purged");
    grown(&engine, 30).await;
    let log = grown(&engine, 1).await;
    assert_eq!(held(&log, 4), (all(25..42), all(4..42)));
    log.truncate_after(Some(at(26))).await.unwrap();
    assert_eq!(held(&log, 20), (all(25..27), all(20..27)));
}

#[tokio::test]
async fn a_snapshot_replaces_a_shorter_log_of_a_later_term() {
    let engine = MemoryEngine::new();
    let log = grown(&engine, 3).await;
    let append = async |term, index| {
        let entry = (LogId { term, index }, records::encode_entry(term, &Payload::Blank));
        log.append(vec![entry], Box::new(|_| {})).await.unwrap();
        log.writer.barrier().await.unwrap();
    };
    append(3, 3).await;
    log.catch_up_with(Some(LogId { term: 1, index: 2 })).await.unwrap();
    assert_eq!(log.bounds().0, None, "a log that reaches what is applied stays");
    let snapshot = Some(LogId { term: 2, index: 5 });
    log.catch_up_with(snapshot).await.unwrap();
    assert_eq!(log.bounds(), (snapshot, snapshot));
    append(4, 6).await;
    let last = RangeLog::load(RANGE, engine.as_ref()).unwrap().last;
    assert_eq!(last, Some(LogId { term: 4, index: 6 }));
}

#[tokio::test]
async fn old_applied_entries_leave_the_cache_and_stay_readable() {
    let log = grown(&MemoryEngine::new(), 200).await;
    let before = log.read(0, 200).unwrap();
    log.note_applied(150);
    assert_eq!(log.inner.lock().tail.front().unwrap().0, at(150 - APPLIED_ENTRIES_KEPT));
    assert_eq!(log.read(0, 200).unwrap(), before, "a log read omitted the evicted entries");
}

#[tokio::test]
async fn a_purge_keeps_all_later_entries() {
    let engine = MemoryEngine::new();
    let log = grown(&engine, 5).await;
    log.purge(at(3)).await.unwrap();
    log.writer.barrier().await.unwrap();
    let last = RangeLog::load(RANGE, engine.as_ref()).unwrap().last;
    assert_eq!(last, Some(at(4)), "a purge deleted an entry above its index");
}
