//! The external timestamp: one snapshot for all clients that are told to read as of then (`tidb_external_ts`).
//! Placement only keeps it.

use super::Place;
use super::lead::Lead;
use super::rows;
use cribwork_rpc::ServerError;

impl Place {
    /// The external timestamp; 0 as long as nobody has set it.
    pub(crate) fn external_ts(&self) -> Result<u64, ServerError> {
        self.with_lead(|lead| lead.settings.external_ts())
    }

    /// Moves the external timestamp to `ts`: never back, nor above all that were handed out.
    ///
    /// # Errors
    /// [`ServerError::Invalid`] for one that it may not move to.
    pub(crate) async fn set_external_ts(&self, ts: u64) -> Result<(), ServerError> {
        let newest = self.take_timestamps(1).await?.get();
        let plan = |lead: &Lead| {
            let last = lead.settings.external_ts();
            if !(last..=newest).contains(&ts) {
                let why =
                    format!("external timestamp {ts}: it may move up from {last} to {newest}");
                return Err(ServerError::Invalid(why));
            }
            let settings = lead.settings.with_external_ts(ts);
            Ok((vec![rows::settings(settings.stored())], settings))
        };
        self.change(plan, |lead, settings| lead.settings = settings.clone()).await?;
        Ok(())
    }
}
