//! Joins what the nodes know of the transactions that hold locks.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::inspect::{OpenTransaction, TransactionsResponse};
use cribwork_types::Timestamp;
use serde_json::{Value, json};

use crate::shapes::Id;

const TRANSACTIONS_MAX: usize = 256;
/// Ranges that are named for one transaction.
const RANGES_MAX: usize = 8;

/// The oldest open transactions, and whether that list is complete.
pub(super) fn open(nodes: &[&TransactionsResponse], now_ms: u64) -> (Value, bool) {
    let mut all = BTreeMap::<u64, OpenTransaction>::new();
    for part in nodes.iter().flat_map(|it| &it.open).flat_map(|it| &it.transactions) {
        let sum = all.entry(part.start_ts).or_default();
        sum.locks += part.locks;
        sum.prewritten += part.prewritten;
        sum.ranges.extend(&part.ranges);
        sum.expires_ms = sum.expires_ms.max(part.expires_ms);
    }
    let is_complete = all.len() <= TRANSACTIONS_MAX
        && nodes.iter().all(|it| it.open.as_ref().is_some_and(|it| !it.truncated));
    let row = |(ts, mut it): (u64, OpenTransaction)| {
        it.ranges.sort_unstable();
        it.ranges.dedup();
        let waits = nodes.iter().flat_map(|node| &node.waits);
        json!({
            "start_ts": Id(ts),
            "age_ms": now_ms.saturating_sub(Timestamp(ts).physical_ms()),
            "state": state(&it, now_ms),
            "locks": it.locks,
            "waiters": waits.filter(|wait| wait.holder_ts == ts).count(),
            "ranges": it.ranges.iter().take(RANGES_MAX).copied().map(Id).collect::<Vec<_>>(),
        })
    };
    (all.into_iter().take(TRANSACTIONS_MAX).map(row).collect(), is_complete)
}

fn state(it: &OpenTransaction, now_ms: u64) -> &'static str {
    match it.expires_ms {
        None => "no_primary",
        Some(at) if at < now_ms => "expired",
        Some(_) if it.prewritten > 0 => "committing",
        Some(_) => "running",
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::inspect::OpenTransactions;

    use super::*;

    #[test]
    fn the_node_of_the_primary_lock_decides_the_state() {
        let node = |range, expires_ms| {
            let ranges = vec![range];
            let part = OpenTransaction { start_ts: 1, locks: 2, prewritten: 0, ranges, expires_ms };
            let open = Some(OpenTransactions { transactions: vec![part], truncated: false });
            TransactionsResponse { open, ..Default::default() }
        };
        let (primary, other) = (node(7, Some(100)), node(3, None));
        let (rows, is_complete) = open(&[&primary, &other], 50);
        assert_eq!((&rows[0]["locks"], &rows[0]["ranges"]), (&json!(4), &json!(["3", "7"])));
        assert!(is_complete && rows[0]["state"] == "running");
        assert_eq!(open(&[&primary, &other], 101).0[0]["state"], "expired");
        let (rows, is_complete) = open(&[&other, &TransactionsResponse::default()], 101);
        assert!(!is_complete && rows[0]["state"] == "no_primary");
    }
}
