//! Appends backups to a chain.
//!
//! - `options`: options and results.
//! - `run`: the directory of one backup's data files, and of its journal.
//! - `job`: what the backups of one command share, and the end of the chain.
//! - `journal`: makes a run resumable, and finds an interrupted one.
//! - `users`: the users of etcd namespaces.
//! - `records`: the cluster's settings and security policy.
//! - `keyspaces`: the keyspaces of API V2.
//! - `copy`: scans keyspaces into data files.
//! - `changes`: collects versions into change files.
//! - `holds`, `namespaces`: keep revisions of etcd namespaces readable, and copy them.
//! - `history`: keeps a chain within one history of its cluster.
//! - `publish`: writes the manifest, and moves the cursor and the holds.
//! - `full`, `increment`: one backup of each kind.
//! - `follow`: increments without end.

mod changes;
mod copy;
mod follow;
mod full;
mod history;
pub(crate) mod holds;
mod increment;
mod job;
mod journal;
pub(crate) mod keyspaces;
pub(crate) mod namespaces;
mod options;
mod publish;
mod records;
pub(crate) mod run;
pub(crate) mod users;

use std::time::Duration;

use cribwork_client::Client;

pub use self::follow::{FollowEvent, FollowOptions};
use self::job::{Job, Tip};
use self::options::NoIncrement;
pub use self::options::{Backup, CreateOptions, Created, FullReason};
use crate::error::BackupError;
use crate::repository::Repository;

impl Repository {
    /// True if the newest full backup is at least `every` old, by the cluster's clock.
    ///
    /// A hundredth of that may be missing. Otherwise a daily job that starts a second earlier than a week ago would
    /// put its weekly full backup off by a day.
    #[doc(hidden)]
    pub async fn is_full_due(
        &self,
        client: &Client,
        options: &CreateOptions,
        every: Duration,
    ) -> Result<bool, BackupError> {
        let job = Job::new(self, client, options).await?;
        let full_ms = job.tip(&Tip::default()).await?.full_ts.physical_ms();
        let age_ms = job.cluster.timestamp().await?.physical_ms().saturating_sub(full_ms);
        Ok(Duration::from_millis(age_ms) >= every - every / 100)
    }

    /// Implements [`Self::create`]. Returns the full backup that it has resumed, if any, and the newest backup.
    #[doc(hidden)]
    pub async fn append(
        &self,
        client: &Client,
        options: &CreateOptions,
    ) -> Result<(Option<Backup>, Backup), BackupError> {
        let job = Job::new(self, client, options).await?;
        let mut tip = job.tip(&Tip::default()).await?;
        let mut resumed = None;
        let increment = match job.interrupted(&tip, true).await? {
            Some(mut interrupted) => {
                let hold = interrupted.hold.take();
                let caught_up = async {
                    resumed = Some(job.resume_full(&mut tip, interrupted).await?);
                    // The caller expects the state as of this call, and the snapshot is older.
                    job.write_increment(&mut tip, false, job.cluster.timestamp().await?).await
                };
                let increment = caught_up.await;
                if let Some(hold) = hold {
                    hold.release().await;
                }
                increment
            }
            None if options.no_cursor => Err(NoIncrement::Impossible(FullReason::Requested)),
            None => job.increment(&mut tip, !options.full).await,
        };
        let (at, reason) = match increment {
            Ok(backup) if options.full && resumed.is_none() => {
                (Some(backup.created.manifest.ts()), FullReason::Requested)
            }
            Ok(backup) => return Ok((resumed, backup)),
            Err(NoIncrement::Impossible(reason)) => (None, reason),
            Err(NoIncrement::Failed(error)) => return Err(error),
        };
        Ok((resumed, job.full(&mut tip, at, reason).await?))
    }
}
