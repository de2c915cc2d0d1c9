//! One short script for each safety rule of transactions.

use cribwork_mvcc::Lock;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_types::{Cf, Timestamp};

use crate::script::run_line;

/// Asserts that all commands but the last succeed, and that the output of the last begins with `expected`.
#[track_caller]
fn assert_ends_in(commands: &[&str], expected: &str, violation: &str) {
    let (mut view, (last, setup)) = (MemoryView::new(), commands.split_last().unwrap());
    for command in setup {
        let output = run_line(&mut view, command);
        assert!(!output.starts_with("CW-"), "{command}: {output}");
    }
    let output = run_line(&mut view, last);
    assert!(output.starts_with(expected), "{violation}: {output}");
}

#[test]
fn a_lock_stops_another_prewrite() {
    assert_ends_in(
        &["prewrite start=10 primary=a put a=1", "prewrite start=11 primary=a put a=2"],
        "CW-MVCC-LOCKED",
        "a prewrite replaced another transaction's lock",
    );
}

#[test]
fn the_first_committer_wins() {
    assert_ends_in(
        &[
            "prewrite start=10 primary=a put a=1",
            "commit start=10 commit=20 a",
            "prewrite start=15 primary=a put a=2",
        ],
        "CW-MVCC-CONFLICT",
        "a prewrite ignored a commit after its start",
    );
}

#[test]
fn a_lock_stops_a_later_read() {
    assert_ends_in(
        &["prewrite start=10 primary=a put a=1", "get ts=20 a"],
        "CW-MVCC-LOCKED",
        "a read passed a lock that may commit below it",
    );
}

#[test]
fn a_commit_needs_its_lock() {
    assert_ends_in(
        &[
            "prewrite start=10 primary=a put a=1",
            "rollback start=10 a",
            "commit start=10 commit=20 a",
        ],
        "CW-MVCC-TXN-LOCK-NOT-FOUND",
        "a rolled-back transaction committed",
    );
}

#[test]
fn a_rollback_stops_a_late_prewrite() {
    assert_ends_in(
        &["rollback start=10 a", "prewrite start=10 primary=a put a=1"],
        "CW-MVCC-CONFLICT",
        "a prewrite succeeded after its rollback",
    );
}

#[test]
fn a_missing_secondary_stays_missing() {
    assert_ends_in(
        &["secondaries start=10 b", "prewrite start=10 primary=a others=b min_commit=11 put b=1"],
        "CW-MVCC-CONFLICT",
        "a secondary was locked after it was reported as rolled back",
    );
}

#[test]
fn a_commit_respects_the_minimum_of_its_lock() {
    assert_ends_in(
        &["prewrite start=10 primary=a min_commit=21 put a=1", "commit start=10 commit=20 a"],
        "CW-MVCC-COMMIT-TS-EXPIRED",
        "a transaction committed below its min_commit_ts",
    );
}

#[test]
fn a_pushed_transaction_commits_above_the_reader() {
    assert_ends_in(
        &[
            "prewrite start=10 primary=a min_commit=11 ttl=100 put a=1",
            "status start=10 caller=30 now=30 a",
            "commit start=10 commit=20 a",
        ],
        "CW-MVCC-COMMIT-TS-EXPIRED",
        "a transaction committed below the reader that pushed it",
    );
}

#[test]
fn an_expired_pessimistic_transaction_stays_rolled_back() {
    assert_ends_in(
        &[
            "lock start=10 for_update=10 primary=a ttl=1 keys=a",
            "status start=10 now=5ms a",
            "prewrite start=10 for_update=10 primary=a put a=1@held",
        ],
        "CW-MVCC-CONFLICT",
        "an expired transaction continued after it was reported as rolled back",
    );
}

#[test]
fn a_lost_pessimistic_lock_does_not_hide_a_commit() {
    assert_ends_in(
        &[
            "lock start=5 for_update=5 primary=a keys=a",
            "unlock start=5 for_update=5 a",
            "prewrite start=10 primary=a put a=1",
            "commit start=10 commit=20 a",
            "prewrite start=5 for_update=5 primary=a put a=2@held",
        ],
        "CW-MVCC-PESSIMISTIC-LOCK-NOT-FOUND",
        "a transaction that had lost its lock overwrote a later commit",
    );
}

#[test]
fn a_lock_stops_a_refresh() {
    assert_ends_in(
        &["prewrite start=10 primary=a put a=1", "refresh start=5 to=20 a@5"],
        "locked: a",
        "a refresh passed a lock that may commit below it",
    );
}

#[test]
fn a_refresh_finds_a_commit_below_a_rollback() {
    assert_ends_in(
        &[
            "prewrite start=10 primary=a put a=1",
            "commit start=10 commit=20 a",
            "rollback start=25 a",
            "refresh start=5 to=30 a@5",
        ],
        "CW-MVCC-CONFLICT",
        "a refresh missed a commit below a newer record",
    );
}

#[test]
fn a_lock_holds_the_resolved_timestamp_below_its_commit() {
    let mut view = MemoryView::new();
    run_line(&mut view, "prewrite start=10 primary=a min_commit=20 put a=1");
    let lock = Lock::decode(view.entries(Cf::Lock).next().unwrap().1.clone()).unwrap();
    assert_eq!(run_line(&mut view, "commit start=10 commit=20 a"), "committed at 20");
    assert_eq!(
        lock.resolved_ts(),
        Some(Timestamp(19)),
        "a lock did not hold the resolved timestamp below its commit"
    );
}
