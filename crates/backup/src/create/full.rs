//! Takes a full backup.

use std::time::Duration;

use cribwork_client::feed::FeedError;
use cribwork_client::{ClientError, ServiceSafePoint};
use cribwork_types::{Timestamp, mutant};

use super::copy::copy;
use super::history::Trail;
use super::holds::Holds;
use super::job::{Job, Tip};
use super::journal::{Interrupted, Journal};
use super::namespaces::Leases;
use super::options::{Backup, FullReason, NoIncrement};
use super::publish::Unpublished;
use super::run::Run;
use crate::error::BackupError;
use crate::format::KeyKind;
use crate::progress::Stage;

/// How long the last check of a backup waits for every range to have a leader.
const AVAILABLE_WAIT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Job<'_> {
    /// Appends a full backup of the snapshot `at` a timestamp, or of a new one if that is `None` or gone.
    pub(super) async fn full(
        &self,
        tip: &mut Tip,
        at: Option<Timestamp>,
        reason: FullReason,
    ) -> Result<Backup, BackupError> {
        let hold = match at {
            None => self.cluster.hold_now().await?,
            Some(ts) => match self.cluster.hold(ts).await {
                Err(BackupError::SnapshotGone(_)) => self.cluster.hold_now().await?,
                held => held?,
            },
        };
        if tip.has_other_key {
            tracing::warn!("this is a full backup because the recipients have changed");
        }
        let (run, journal) = self.resumable(tip, hold.ts(), true);
        self.run_full(tip, &run, journal, hold, reason).await
    }

    /// Completes a full backup that another process has begun.
    pub(super) async fn resume_full(
        &self,
        tip: &mut Tip,
        interrupted: Interrupted<'_>,
    ) -> Result<Backup, BackupError> {
        let hold = self.cluster.hold(interrupted.run.ts).await?;
        let reason = tip.base().err();
        let (run, journal) = interrupted.into_parts();
        self.run_full(tip, &run, journal, hold, reason.unwrap_or(FullReason::Requested)).await
    }

    async fn run_full(
        &self,
        tip: &mut Tip,
        run: &Run<'_>,
        journal: Journal,
        hold: ServiceSafePoint,
        reason: FullReason,
    ) -> Result<Backup, BackupError> {
        // The hold lasts until the chain's cursor has taken over. The run's own cursor may be refused or deleted.
        let hold = (!mutant!("backup-without-hold")).then_some(hold);
        let holds = Holds::new(&*self.namespaces, run);
        let write = Box::pin(holds.during(self.write_full(tip, &holds)));
        let published = self.journaled(run, journal, write).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        let mut backup = published.map_err(|failure| match failure.why {
            NoIncrement::Failed(error) => error,
            NoIncrement::Impossible(reason) => BackupError::NotCovered(reason.to_string()),
        })?;
        backup.created.full_reason = Some(reason);
        Ok(backup)
    }

    async fn write_full(&self, tip: &mut Tip, holds: &Holds<'_>) -> Result<Backup, Unpublished> {
        let run = holds.run;
        let ts = holds.run.ts;
        let mut manifest = self.manifest(tip, run, ts)?;
        if manifest.number == 1 {
            run.probe().await?;
        }
        // A restore selects a backup by its time, so the times of a chain must not go back.
        if let Some(newest) = tip.link.as_ref().filter(|link| link.ts > ts) {
            let why = format!(
                "the location's newest backup is at {}, which is after this cluster's time {ts}",
                newest.ts
            );
            return Err(BackupError::OtherSource(why).into());
        }
        let begun = self.cluster.history_now().await.map_err(BackupError::from)?;
        let trail = begun.map(|begun| run.trail.get_or_init(|| Trail::new(&self.cluster, begun)));
        self.refuse_unfinished_restore(ts).await?;
        self.repository.progress.begin(Stage::BackUp, None);
        // Namespaces come first, so that their revisions are close to the timestamp.
        let omitted = self.add_namespaces(tip, holds, &mut manifest, Leases::Always).await?;
        manifest.parts = copy(self, run, &KeyKind::ALL, ts).await?;
        self.refuse_destroyed(ts).await?;
        self.publish(tip, run, manifest, omitted, trail.map(Trail::reached)).await
    }

    /// Destroying keys bypasses snapshots, so the scan may have seen only some of them.
    pub(super) async fn refuse_destroyed(&self, ts: Timestamp) -> Result<(), BackupError> {
        let client = &self.cluster.client;
        let runtime = &self.cluster.runtime;
        let deadline = runtime.now() + AVAILABLE_WAIT;
        loop {
            let status =
                match self.cluster.retry(|| client.feed_status_for_backup(&self.spans)).await {
                    // Such a cluster does not record it.
                    Err(error) if FeedError::of(&error) == Some(FeedError::Unsupported) => {
                        return Ok(());
                    }
                    status => status?,
                };
            if status.destroyed_at > ts {
                return Err(BackupError::Destroyed(status.destroyed_at));
            }
            // The status says nothing about a range that has not responded.
            if !status.unavailable {
                return Ok(());
            }
            if runtime.now() >= deadline {
                let why = "some ranges have no leader that responds".to_owned();
                return Err(
                    ClientError::Timeout { what: "the check for destroyed keys", why }.into()
                );
            }
            runtime.sleep(POLL_INTERVAL).await;
        }
    }
}
