//! Asks the crate `adya` about a list-append history.

use std::collections::BTreeSet;

use adya::{Opts, Valid, Workload};
use cribwork_checker::{Blob, History, Isolation, Outcome, Step};

/// The history in Jepsen's format.
pub(crate) fn translate(history: &History) -> String {
    let seen: BTreeSet<(String, u64)> = lists(history, Outcome::Ok)
        .flat_map(|(key, elements)| elements.iter().map(move |&element| (key.clone(), element)))
        .collect();
    let mut events = Vec::new();
    for (index, operation, txn) in history.transactions() {
        let committed = txn.steps.iter().any(|step| match step {
            Step::Append { key, element } => seen.contains(&(key.to_string(), *element)),
            _ => false,
        });
        let shows = match operation.outcome {
            Outcome::Ok => true,
            Outcome::Unknown => committed,
            Outcome::Failed => false,
        };
        let kind = match operation.outcome {
            Outcome::Ok => "ok",
            Outcome::Failed => "fail",
            Outcome::Unknown => "info",
        };
        let line = |kind, shows| {
            let steps: Vec<String> = txn.steps.iter().map(|step| micro(step, shows)).collect();
            format!(r#"{{"type":"{kind}","process":{index},"value":[{}]}}"#, steps.join(","))
        };
        events.push((operation.invoke, 0, line("invoke", false)));
        events.push((operation.complete.unwrap_or(u64::MAX), 1, line(kind, shows)));
    }
    events.sort();
    events.into_iter().map(|(_, _, line)| line + "\n").collect()
}

pub(crate) fn lists(history: &History, outcome: Outcome) -> impl Iterator<Item = (String, &[u64])> {
    let of = history.transactions().filter(move |(_, operation, _)| operation.outcome == outcome);
    of.flat_map(|(_, _, txn)| &txn.steps).filter_map(|step| match step {
        Step::List { key, elements } => Some((key.to_string(), &elements[..])),
        _ => None,
    })
}

fn micro(step: &Step, shows: bool) -> String {
    // Keys of real workloads hold quotes and backslashes.
    let quoted = |key: &Blob| serde_json::Value::from(key.to_string());
    match step {
        Step::Append { key, element } => format!(r#"["append",{},{element}]"#, quoted(key)),
        Step::List { key, elements } if shows => format!(r#"["r",{},{elements:?}]"#, quoted(key)),
        Step::List { key, .. } => format!(r#"["r",{},null]"#, quoted(key)),
        _ => unreachable!("lists only"),
    }
}

/// Whether the level allows the history, and the kinds of anomalies in it.
pub(crate) fn adya_verdict(
    history: &History,
    isolation: Isolation,
    strict: bool,
) -> (bool, Vec<String>) {
    let model = match (isolation, strict) {
        (Isolation::Snapshot, false) => "snapshot-isolation",
        (Isolation::Snapshot, true) => "strong-snapshot-isolation",
        (Isolation::Serializable, false) => "serializable",
        (Isolation::Serializable, true) => "strict-serializable",
    };
    let parsed = adya::History::from_json(&translate(history)).unwrap();
    let options = Opts { models: vec![model.to_owned()], ..Opts::default() };
    let report = adya::check(&parsed, Workload::ListAppend, &options);
    if report.valid == Valid::Unknown {
        assert_eq!(report.anomaly_types, ["empty-transaction-graph"]);
    }
    (report.valid != Valid::False, report.anomaly_types)
}
