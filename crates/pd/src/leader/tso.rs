//! The timestamp oracle (TSO).
//!
//! The leader persists a window of physical time in advance, and allocates timestamps from memory within it. It proves
//! its leadership *after* allocating them, so a leader that was paused and deposed returns none. The oracle does not
//! follow a wall clock that is wrong (see `wall_clock`).

use std::time::Duration;

use cribwork_placement::{PlacementError, TsoError};
use cribwork_proto::pdpb;
use cribwork_rpc::ServerError;
use cribwork_types::Timestamp;
use cribwork_types::mutant;

use super::forward::forwarded;
use super::oracle::Oracle;
use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

/// Timestamp requests with at least this count are paced. Smaller ones would need 170,000 requests per second to outrun
/// the clock.
const LARGE_COUNT: u32 = 1024;

/// The pause before each such request: twice the time that it may consume.
const LARGE_COUNT_PAUSE: Duration = Duration::from_millis(4);

impl PlacementDriver {
    /// Allocates `count` timestamps within one millisecond, and returns the last.
    ///
    /// # Errors
    /// [`ServerError::Placement`] if `count` is zero or too large; [`ServerError`] if there is no placement leader for
    /// too long.
    pub async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        self.serve_tso(count, false).await
    }

    pub(crate) async fn serve_tso(
        &self,
        count: u32,
        was_forwarded: bool,
    ) -> Result<Timestamp, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (driver, cluster) = (self.clone(), self.cluster().get());
            Box::pin(async move {
                let mut client = driver.parts().peers.pd_client(&address).await?;
                let header = Some(pdpb::RequestHeader { cluster_id: cluster, sender_id: 0 });
                let request = pdpb::TsoRequest { header, count, dc_location: String::new() };
                let request = forwarded(driver.cluster(), tokio_stream::once(request));
                let mut responses = client.tso(request).await?.into_inner();
                let response = responses.message().await?.and_then(|response| response.timestamp);
                let lost = ServerError::NotPlacementLeader { leader: None };
                let ts = response.ok_or(lost)?;
                Ok(Timestamp::new(ts.physical as u64, ts.logical as u64))
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let driver = self.clone();
            Box::pin(async move { driver.take_timestamps(count).await })
        };
        let ts = self.route(was_forwarded, local, remote).await?;
        self.parts().clock.observe(ts);
        Ok(ts)
    }

    /// Runs a function on the oracle. Fails if this node is not the leader.
    fn with_oracle<T>(&self, f: impl FnOnce(&Oracle) -> T) -> Result<T, ServerError> {
        let result = self.inner.oracle.lock().as_ref().map(f);
        result.ok_or_else(|| self.not_leader())
    }

    /// Persists the next timestamp window before the current one runs out.
    pub(super) async fn renew_window(&self) -> Result<(), ServerError> {
        let (now, wall) = (self.parts().runtime.now(), self.time_ms());
        let needed = self.with_oracle(|oracle| oracle.advanced(now, wall).window_needed(wall))?;
        let Some(upper) = needed else {
            return Ok(());
        };
        if mutant!("window-not-persisted") {
            return self.with_oracle(|oracle| oracle.window_persisted(upper));
        }
        let needed = |state: &LeaderState| {
            let upper = state.tso.window_needed(wall);
            let rows = upper.map(|upper| meta_storage::window_at(upper, wall, state.features));
            Ok((rows.unwrap_or_default(), upper))
        };
        self.change(needed, |state, upper| {
            if let Some(upper) = upper {
                state.tso.window_persisted(*upper);
            }
        })
        .await?;
        Ok(())
    }

    /// Allocates `count` timestamps within one millisecond, and returns the last.
    pub(super) async fn take_timestamps(&self, count: u32) -> Result<Timestamp, ServerError> {
        if count >= LARGE_COUNT {
            self.pace_large_count().await?;
        }
        let (now, wall) = (self.parts().runtime.now(), self.time_ms());
        let (term, taken) =
            self.with_oracle(|oracle| (oracle.term, oracle.advanced(now, wall).take(count, wall)))?;
        let batch = match taken {
            Err(TsoError::WindowExhausted { .. }) => {
                self.renew_window().await?;
                let wall = self.time_ms();
                self.with_oracle(|oracle| oracle.take(count, wall))?
                    .map_err(PlacementError::from)?
            }
            taken => taken.map_err(PlacementError::from)?,
        };
        self.prove_leadership(term).await?;
        let metrics = &self.parts().metrics;
        metrics.timestamp_requests.inc();
        metrics.timestamps.inc_by(u64::from(count));
        self.parts().clock.observe(batch.last());
        Ok(batch.last())
    }

    /// Admits large requests one at a time while the oracle is ahead of the clock. Each may consume two milliseconds,
    /// so a fast caller could otherwise push cluster time ahead, and with it TTL expiry and garbage collection.
    async fn pace_large_count(&self) -> Result<(), ServerError> {
        if self.with_oracle(Oracle::physical_ms)? > self.time_ms() {
            let _turn = self.inner.large_counts.lock().await;
            self.parts().runtime.sleep(LARGE_COUNT_PAUSE).await;
        }
        Ok(())
    }

    /// Checks that this node is still the leader in `term`, by its leader lease or a ReadIndex. The check happens after
    /// this call began.
    async fn prove_leadership(&self, term: u64) -> Result<(), ServerError> {
        if mutant!("tso-unproven") {
            return Ok(());
        }
        let replica = self.replica().ok_or_else(|| self.not_leader())?;
        let handle = match replica.try_read() {
            Some(handle) => handle,
            None => replica.read().await?,
        };
        match handle.token.term() == term {
            true => Ok(()),
            false => Err(self.not_leader()),
        }
    }
}
