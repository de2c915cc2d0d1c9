//! Stored versions that the checks must accept or reject.

use bytes::Bytes;
use cribwork_checker::{Blob, Dump, Version};
use cribwork_types::{KeyRange, log_key};

use super::stored::{Deadlines, Row, Seen, Stored};

/// Each row is a key, a commit timestamp, a value and a deadline. An empty value is a deletion, and 0 is no deadline.
fn stored(rows: &[(Bytes, u64, &str, u64)]) -> Stored {
    let mut dump = Dump::default();
    let mut deadlines = Deadlines::new();
    for &(ref key, commit_ts, value, deadline) in rows {
        let key = Blob::from(key.clone());
        let value = (!value.is_empty()).then(|| value.into());
        let version = Version { commit_ts, start_ts: commit_ts - 1, value };
        dump.insert(key.clone(), [dump.versions(&key), &[version]].concat());
        deadlines.extend((deadline != 0).then_some(((key, commit_ts), deadline)));
    }
    Stored::new(&KeyRange::new("a", "z"), &dump, &deadlines)
}

#[test]
fn an_expiry_is_a_deletion_at_the_deadline() {
    let stored =
        stored(&[("k".into(), 10, "1", 20), ("k".into(), 30, "2", 50), ("k".into(), 40, "3", 0)]);
    let span = KeyRange::single("k");
    let seen =
        Seen { by: "", span: span.clone(), rows: vec![Row::undated("k".into(), "1".into())] };
    assert_eq!(
        [9, 10, 19, 20].map(|ts| stored.difference(&seen, ts, None).is_none()),
        [false, true, true, false]
    );
    assert!(stored.changes(&span, &(11..=99)).iter().map(|it| it.1).eq([20, 30, 40]));
    assert_eq!(stored.with_expiries().1, 1);
}

#[test]
fn only_the_deletion_of_an_expired_value_needs_no_client() {
    let sweeps = |deadline| {
        let rows =
            [("k".into(), 10, "1", deadline), ("k".into(), 20, "", 0), ("k".into(), 30, "", 0)];
        stored(&rows).remove_sweeps()
    };
    assert_eq!([0, 20, 21].map(sweeps), [0, 1, 0]);
}

#[test]
fn a_log_has_no_gap_and_is_in_commit_order() {
    let fault = |number, commit_ts, count| {
        let log = stored(&[
            (log_key::entry(b"l", 1), 10, "x", 0),
            (log_key::counter(b"l"), 10, "1", 0),
            (log_key::entry(b"l", number), commit_ts, "y", 0),
            (log_key::counter(b"l"), commit_ts, count, 0),
        ]);
        log.entries(b"l").err().unwrap_or_default()
    };
    assert_eq!(fault(2, 20, "2"), "");
    assert!(fault(3, 20, "3").starts_with("gap: entry 2"));
    assert!(fault(2, 20, "3").starts_with("gap: there are 2"));
    assert!(fault(2, 5, "2").starts_with("out of order"));
    assert!(fault(1, 20, "2").contains("written again"));
}
