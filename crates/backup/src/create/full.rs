//! Takes a full backup.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_client::feed::FeedError;
use cribwork_types::{Timestamp, mutant};

use super::copy::copy;
use super::holds::Holds;
use super::job::{Job, Tip};
use super::namespaces::Leases;
use super::options::{Created, FullReason};
use super::publish::Unpublished;
use super::run::Run;
use crate::error::BackupError;
use crate::format::Keyspace;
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
    ) -> Result<Created, BackupError> {
        let hold = match at {
            None => self.cluster.hold_now().await?,
            Some(ts) => match self.cluster.hold(ts).await {
                Err(BackupError::SnapshotGone(_)) => self.cluster.hold_now().await?,
                held => held?,
            },
        };
        let ts = hold.ts();
        let hold = Some(hold).filter(|_| !mutant!(BackupWithoutHold));
        let run = Run::new(self.repository, ts);
        // The hold lasts until the cursor has taken over, so that a killed scan leaves no cursor behind.
        let holds = Holds::new(&*self.namespaces, &run);
        let published = holds.during(self.write_full(tip, &holds, ts)).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        match published {
            Ok(created) => Ok(Created { full_reason: Some(reason), ..created }),
            Err(failure) => Err(failure.discard(&run).await),
        }
    }

    async fn write_full(
        &self,
        tip: &mut Tip,
        holds: &Holds<'_>,
        ts: Timestamp,
    ) -> Result<Created, Unpublished> {
        let run = holds.run;
        let mut manifest = self.manifest(tip, run, ts)?;
        if manifest.number == 1 {
            run.probe().await?;
        }
        manifest.settings = self.settings().await?;
        self.refuse_unfinished_restore(ts).await?;
        self.repository.progress.begin(Stage::BackUp, None);
        // Namespaces come first, so that their revisions are close to the timestamp.
        self.add_namespaces(tip, holds, &mut manifest, Leases::Always).await?;
        manifest.parts = copy(self, run, &Keyspace::ALL, ts).await?;
        self.refuse_destroyed(ts).await?;
        self.publish(tip, manifest).await
    }

    /// Destroying keys bypasses snapshots, so the scan may have seen only some of them.
    async fn refuse_destroyed(&self, ts: Timestamp) -> Result<(), BackupError> {
        let (client, runtime) = (&self.cluster.client, &self.cluster.runtime);
        let deadline = runtime.now() + AVAILABLE_WAIT;
        loop {
            let status = match self.cluster.retry(|| client.feed_status(&self.spans)).await {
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
