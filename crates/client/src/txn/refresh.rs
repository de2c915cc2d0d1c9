//! Read refresh: checks that a transaction's reads would return the same result at its commit timestamp.
//!
//! If every leader confirms this at one timestamp, all reads and writes of the transaction take effect at that
//! timestamp. CockroachDB uses read refresh to move a transaction to a later timestamp; here it makes transactions
//! serializable.

use bytes::Bytes;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest};
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{Timestamp, key};
use parking_lot::Mutex;

use super::prewrite::DEADLOCK_WAIT;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::send::{Item, txn_route_key};

impl Item for ReadSpan {
    fn route_key(&self) -> Bytes {
        txn_route_key(&self.start)
    }

    fn size_bytes(&self) -> usize {
        self.start.len() + self.end.len()
    }

    fn cut(&mut self, bound: &Bytes) -> Option<Self> {
        let bound = key::user_bound(bound);
        if bound.is_empty() || (!self.end.is_empty() && self.end <= bound) {
            return None;
        }
        let rest = Self { start: bound.clone(), end: self.end.clone(), from: self.from };
        self.end = bound;
        Some(rest)
    }
}

impl Core {
    /// Fails with [`ClientError::Conflict`] if any of `reads`, made by transaction `start_ts`, would return something
    /// else at `to`. Success is final: no transaction can commit in these spans at or below `to` afterwards.
    pub(super) async fn refresh(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        reads: &[ReadSpan],
        to: Timestamp,
    ) -> Result<(), ClientError> {
        let mut spans = reads.to_vec();
        // Transactions that have been pushed above `to`. Valid only for this `to`.
        let pushed_txns: Mutex<Vec<u64>> = Mutex::default();
        let mut met_locks_at = None;
        loop {
            let resolved_locks = pushed_txns.lock().clone();
            let responses = self
                .send_grouped(call, std::mem::take(&mut spans), |group| RefreshRequest {
                    context: Some(Context {
                        resolved_locks: resolved_locks.clone(),
                        ..Default::default()
                    }),
                    start_ts: start_ts.get(),
                    to: to.get(),
                    spans: group.to_vec(),
                })
                .await?;
            let mut locks = Vec::new();
            for (group, response) in responses {
                if !response.errors.is_empty() {
                    spans.extend(group);
                }
                for error in response.errors {
                    locks.push(key_failure(error).map_err(read_only)?);
                }
            }
            if spans.is_empty() {
                return Ok(());
            }
            let met = *met_locks_at.get_or_insert(self.runtime.now());
            let gives_way_at = met + DEADLOCK_WAIT;
            let waiter =
                Waiter::Refresher { start_ts, to, pushed_txns: &pushed_txns, gives_way_at };
            self.wait_for_locks(call, locks, waiter).await?;
        }
    }
}

/// Marks a conflict as one on a key that was read but not written.
fn read_only(error: ClientError) -> ClientError {
    match error {
        ClientError::Conflict(mut conflict) => {
            conflict.read_only = true;
            ClientError::Conflict(conflict)
        }
        error => error,
    }
}
