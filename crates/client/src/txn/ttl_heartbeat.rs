//! TTL heartbeats: a live transaction extends the TTL of its primary lock, so that other clients do not roll it back.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::TxnHeartBeatRequest;
use cribwork_types::Timestamp;
use cribwork_types::quirk::{Quirk, strikes};

use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::txn_route_key;

impl Core {
    /// Returns the interval between heartbeats: half the lock TTL, which leaves time for one to be late.
    pub(super) fn heartbeat_period(&self) -> Duration {
        self.options.lock_ttl / 2
    }

    /// Returns the TTL for a lock that is written or extended now, in milliseconds from the start timestamp. `begun` is
    /// the transaction's start on the runtime's clock.
    pub(super) fn lock_ttl_ms(&self, begun: Duration) -> u64 {
        if strikes(Quirk::BriefLocks) {
            return 1;
        }
        let elapsed = self.runtime.now().saturating_sub(begun);
        (elapsed + self.options.lock_ttl).as_millis() as u64
    }

    /// Extends the TTL of the primary lock. A failure is only logged: the next heartbeat may still arrive in time.
    pub(super) async fn heartbeat(&self, start_ts: Timestamp, begun: Duration, primary: &Bytes) {
        let request = TxnHeartBeatRequest {
            primary_lock: primary.clone(),
            start_version: start_ts.get(),
            advise_lock_ttl: self.lock_ttl_ms(begun),
            ..Default::default()
        };
        let limit = self.heartbeat_period();
        let mut call = Call::new(&*self.runtime, "heartbeat", Effect::Idempotent, limit)
            .extensible(self.deadline());
        if let Err(error) = self.send_key(&mut call, &txn_route_key(primary), &request).await {
            tracing::debug!(%start_ts, %error, "heartbeat failed");
        }
    }
}
