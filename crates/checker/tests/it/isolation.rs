//! The anomalies that each isolation level allows: histories with exactly one, checked by this crate and by `adya`.

use cribwork_checker::{Isolation, Options, append};

use crate::append::txns;
use crate::second_opinion::adya_verdict;

/// Concurrent transactions, the last of which sees all appends; the name of the anomaly; whether snapshot isolation
/// allows it.
const FAULTS: [(&[&str], &str, bool); 7] = [
    // Two transactions read what the other one writes.
    (&["x= y+1", "y= x+1", "x=1 y=1"], "G2-item", true),
    (&["x= y= x+1", "x= y= y+1", "x=1 y=1"], "G2-item", true),
    (&["x= y+1", "y= z+1", "z= x+1", "x=1 y=1 z=1"], "G2-item", true),
    // The read-only third transaction makes it an anomaly (Fekete et al., SIGMOD Record 2004): x was written without
    // seeing y, and yet y is seen without x.
    (&["x= y= x+1", "y= y+1", "x= y=1", "x=1 y=1"], "G2-item", true),
    // Long fork: the readers disagree about which of two writes came first.
    (&["x+1", "y+1", "x=1 y=", "x= y=1", "x=1 y=1"], "G-nonadjacent", false),
    // Half of a transaction is seen.
    (&["x+1 y+1", "x=1 y=", "x=1 y=1"], "G-single", false),
    (&["x= x+1", "x= x+2", "x=1,2"], "lost-update", false),
];

#[test]
fn each_anomaly_is_reported_where_it_is_forbidden() {
    for (steps, name, allowed) in FAULTS {
        let lines: Vec<String> = steps.iter().map(|steps| format!("0-9 ok: {steps}")).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        for (promised, isolation) in
            [("snapshot", Isolation::Snapshot), ("serializable", Isolation::Serializable)]
        {
            let history = txns(promised, &lines);
            let passes = allowed && isolation == Isolation::Snapshot;
            for strict in [false, true] {
                let verdict = append(&history, &Options { strict, ..Options::default() });
                let found: Vec<_> = verdict.violations.iter().map(|found| &found.what).collect();
                let context = format!("{steps:?}, {promised}, strict: {strict}: {found:?}");
                assert_eq!(found.is_empty(), passes, "{context}");
                assert!(passes || found[0].starts_with(name), "{context}");
                assert_eq!(adya_verdict(&history, isolation, strict).0, passes, "{context}");
            }
        }
    }
}

/// The same reads in an order that exists.
#[test]
fn a_history_without_anomalies_passes() {
    let lines = ["0-9 ok: x= y= x+1", "0-9 ok: x=1 y= y+1", "0-9 ok: x=1 y=", "0-9 ok: x=1 y=1"];
    for (promised, isolation) in
        [("snapshot", Isolation::Snapshot), ("serializable", Isolation::Serializable)]
    {
        let history = txns(promised, &lines);
        assert!(append(&history, &Options::default()).ok());
        assert!(adya_verdict(&history, isolation, true).0);
    }
}
