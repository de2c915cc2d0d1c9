//! The external timestamp: a snapshot shared by all clients that are configured to read at it (`tidb_external_ts`). The
//! placement driver only stores it.

use cribwork_rpc::ServerError;

use super::PlacementDriver;
use super::meta_storage;
use super::state::LeaderState;

impl PlacementDriver {
    /// The external timestamp; 0 if it was never set.
    pub(crate) fn external_ts(&self) -> Result<u64, ServerError> {
        self.with_state(|state| state.settings.external_ts())
    }

    /// Advances the external timestamp to `ts`.
    ///
    /// # Errors
    /// [`ServerError::Invalid`] if `ts` is below the current value, or above the newest timestamp issued.
    pub(crate) async fn set_external_ts(&self, ts: u64) -> Result<(), ServerError> {
        let newest = self.take_timestamps(1).await?.get();
        let plan = |state: &LeaderState| {
            let last = state.settings.external_ts();
            if !(last..=newest).contains(&ts) {
                let why = format!("external timestamp {ts} is not between {last} and {newest}");
                return Err(ServerError::Invalid(why));
            }
            let settings = state.settings.with_external_ts(ts);
            Ok((vec![meta_storage::settings(settings.stored())], settings))
        };
        self.change(plan, |state, settings| state.settings = settings.clone()).await?;
        Ok(())
    }
}
