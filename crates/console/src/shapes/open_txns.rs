//! Joins what the nodes know of the transactions that hold locks.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::inspect::{OpenTransaction, TransactionsResponse};
use cribwork_types::Timestamp;
use serde::Serialize;

use super::escape::escaped;

const TRANSACTIONS_MAX: usize = 256;
/// Ranges that are named for one transaction.
const RANGES_MAX: usize = 8;

/// A transaction that holds locks.
#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct OpenTxn<I> {
    pub start_ts: I,
    /// The user or client that took its locks, escaped; null if no node knows.
    pub owner: Option<String>,
    pub age_ms: u64,
    pub state: &'static str,
    pub locks: u64,
    pub waiters: usize,
    pub ranges: Vec<I>,
}

impl<I: From<u64>> OpenTxn<I> {
    /// The oldest open transactions, and whether that list is complete.
    pub fn list(nodes: &[&TransactionsResponse], now_ms: u64) -> (Vec<Self>, bool) {
        let mut all = BTreeMap::<u64, OpenTransaction>::new();
        for part in nodes.iter().flat_map(|it| &it.open).flat_map(|it| &it.transactions) {
            let sum = all.entry(part.start_ts).or_default();
            sum.locks += part.locks;
            sum.prewritten += part.prewritten;
            sum.ranges.extend(&part.ranges);
            sum.expires_ms = sum.expires_ms.max(part.expires_ms);
            // The node of the primary lock has the last word.
            if !part.owner.is_empty() && (sum.owner.is_empty() || part.expires_ms.is_some()) {
                sum.owner.clone_from(&part.owner);
            }
        }
        let is_complete = all.len() <= TRANSACTIONS_MAX
            && nodes.iter().all(|it| it.open.as_ref().is_some_and(|it| !it.truncated));
        let row = |(ts, mut it): (u64, OpenTransaction)| {
            it.ranges.sort_unstable();
            it.ranges.dedup();
            let waits = nodes.iter().flat_map(|node| &node.waits);
            Self {
                start_ts: I::from(ts),
                owner: (!it.owner.is_empty()).then(|| escaped(&it.owner).into_owned()),
                age_ms: now_ms.saturating_sub(Timestamp(ts).physical_ms()),
                state: state(&it, now_ms),
                locks: it.locks,
                waiters: waits.filter(|wait| wait.holder_ts == ts).count(),
                ranges: it.ranges.iter().take(RANGES_MAX).copied().map(I::from).collect(),
            }
        };
        (all.into_iter().take(TRANSACTIONS_MAX).map(row).collect(), is_complete)
    }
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
    fn the_node_of_the_primary_lock_decides_the_state_and_the_owner() {
        let node = |range, expires_ms, owner: &str| {
            let (ranges, owner) = (vec![range], owner.to_owned());
            let part =
                OpenTransaction { start_ts: 1, locks: 2, prewritten: 0, ranges, expires_ms, owner };
            let open = Some(OpenTransactions { transactions: vec![part], truncated: false });
            TransactionsResponse { open, ..Default::default() }
        };
        let (primary, other) = (node(7, Some(100), "a\n"), node(3, None, "b"));
        let (rows, is_complete) = OpenTxn::<u64>::list(&[&other, &primary], 50);
        assert_eq!((rows[0].locks, rows[0].owner.as_deref()), (4, Some(r"a\n")));
        assert_eq!(rows[0].ranges, [3, 7]);
        assert!(is_complete && rows[0].state == "running");
        assert_eq!(OpenTxn::<u64>::list(&[&primary, &other], 101).0[0].state, "expired");
        let (unknown, old) = (node(3, None, ""), TransactionsResponse::default());
        let (rows, is_complete) = OpenTxn::<u64>::list(&[&unknown, &old], 101);
        assert!(!is_complete && rows[0].state == "no_primary" && rows[0].owner.is_none());
    }
}
