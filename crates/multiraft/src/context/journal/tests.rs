//! Tests of the journal of recent commits.

use cribwork_engine::MemoryEngine;
use cribwork_testkit::ManualRuntime;
use cribwork_types::KeyRange;
use futures::FutureExt;

use super::*;

fn journal() -> (Journal, Arc<ManualRuntime>) {
    let runtime = ManualRuntime::inert();
    (Journal::new(MemoryEngine::new(), runtime.clone()), runtime)
}

fn now<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("the lock is free")
}

fn bytes(journal: &Journal) -> usize {
    now(journal.view(&SpanSet::default(), Timestamp::MAX, Timestamp::MAX)).bytes
}

fn span(start: &'static str, end: &'static str) -> SpanSet {
    SpanSet::from_iter([KeyRange::new(start, end)])
}

fn commit(journal: &Journal, rows: impl IntoIterator<Item = (String, u64)>, value: &Bytes) {
    let mut batch = WriteBatch::new();
    for (name, ts) in rows {
        batch.put(Cf::Write, key::encode_versioned(name.as_bytes(), Timestamp(ts)), value.clone());
    }
    journal.write(&batch, Some(&[])).unwrap();
}

fn commit_one(journal: &Journal, name: &str, ts: u64) {
    commit(journal, [(name.to_owned(), ts)], &Bytes::from_static(b"record"));
}

fn timestamps(journal: &Journal, spans: &SpanSet, from: u64, to: u64) -> Option<Vec<u64>> {
    let commits = now(journal.view(spans, Timestamp(from), Timestamp(to))).commits?;
    Some(commits.iter().map(|(key, _)| key::split_versioned(key).unwrap().1.get()).collect())
}

#[test]
fn it_serves_only_intervals_that_it_has_recorded_whole() {
    let ((journal, runtime), all) = (journal(), span("", ""));
    commit_one(&journal, "a", 10);
    now(journal.start());
    for (name, ts) in [("z", 30), ("a", 20), ("a", 40), ("a", 20)] {
        commit_one(&journal, name, ts);
    }
    assert_eq!(timestamps(&journal, &all, 9, 99), None, "10 came before the start");
    assert_eq!(timestamps(&journal, &all, 10, 30), Some(vec![20, 30]));
    assert_eq!(timestamps(&journal, &span("a", "b"), 20, 99), Some(vec![40]));

    let large = Bytes::from(vec![0; BYTES_MAX / 2]);
    commit(&journal, [("b".to_owned(), 50), ("b".to_owned(), 60)], &large);
    assert!(bytes(&journal) <= BYTES_MAX);
    assert_eq!(
        timestamps(&journal, &all, 49, 99),
        None,
        "the journal served an incomplete interval"
    );
    assert_eq!(timestamps(&journal, &all, 50, 99), Some(vec![60]));

    runtime.set_ms(2 * IDLE_MAX.as_millis() as u64);
    commit_one(&journal, "a", 70);
    assert_eq!(bytes(&journal), 0);
    assert_eq!(timestamps(&journal, &all, 60, 99), None);
}

#[test]
fn a_long_view_ends_between_timestamps() {
    let ((journal, _), value) = (journal(), Bytes::from_static(b"record"));
    now(journal.start());
    let rows = |count: usize, ts: u64| (0..count).map(move |n| (n.to_string(), ts));
    commit(&journal, rows(VIEW_ROWS + 1, 10).chain(rows(1, 20)), &value);
    commit(&journal, rows(VIEW_ROWS_MAX + 1, 30), &value);
    let view = |from| {
        let view = now(journal.view(&span("", ""), Timestamp(from), Timestamp(99)));
        (view.commits.unwrap().len(), view.complete_to.get())
    };
    assert_eq!([view(0), view(19), view(29)], [(VIEW_ROWS + 1, 19), (1, 29), (0, 29)]);
}

#[test]
fn changes_during_a_lock_scan_override_what_it_finds() {
    let (journal, _) = journal();
    let row = |key: &'static str, value: &'static str| (Bytes::from(key), Bytes::from(value));
    let locks = || now(journal.view(&span("", ""), Timestamp::ZERO, Timestamp::ZERO)).locks;
    let outdated = locks().unwrap_err();
    journal.invalidate();
    let scan = locks().unwrap_err();
    now(journal.seed_locks(outdated, &[]));
    assert!(locks().is_err(), "a snapshot may have brought locks since that scan");

    let mut batch = WriteBatch::new();
    batch.delete(Cf::Lock, "a");
    batch.put(Cf::Lock, "b", "new");
    journal.write(&batch, Some(&[])).unwrap();
    now(journal.seed_locks(scan, &[row("a", "old"), row("b", "old"), row("c", "old")]));
    assert_eq!(locks(), Ok(vec![row("b", "new"), row("c", "old")]));

    let mut batch = WriteBatch::new();
    (0..JOURNAL_LOCKS_MAX).for_each(|n| batch.put(Cf::Lock, n.to_string(), "lock"));
    journal.write(&batch, Some(&[])).unwrap();
    assert!(locks().is_err(), "too many to keep");
}

#[test]
fn a_waiter_wakes_for_commits_in_its_spans_only() {
    let (journal, _) = journal();
    let mut waiting = Box::pin(journal.changed(span("a", "b"), Timestamp(5)));
    assert!((&mut waiting).now_or_never().is_none());
    commit_one(&journal, "z", 10);
    assert!((&mut waiting).now_or_never().is_none());
    commit_one(&journal, "a", 20);
    assert!(waiting.now_or_never().is_some());
    assert!(journal.changed(span("a", "b"), Timestamp(19)).now_or_never().is_some());
    assert!(journal.changed(span("a", "b"), Timestamp(20)).now_or_never().is_none());
}

#[test]
fn it_keeps_the_newest_records_that_fit_its_limit() {
    let ((journal, _), all) = (journal(), span("", ""));
    journal.set_limit(1000);
    now(journal.start());
    (1..=100).for_each(|ts| commit_one(&journal, "a", ts));
    assert!((500..=1000).contains(&journal.used()), "{}", journal.used());
    assert_eq!(timestamps(&journal, &all, 50, 100), None);
    assert_eq!(timestamps(&journal, &all, 98, 100), Some(vec![99, 100]));
}
