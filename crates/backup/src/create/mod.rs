//! Appends backups to a chain.
//!
//! - `options`: options and results.
//! - `run`: the directory of one backup's data files.
//! - `job`: what the backups of one command share, and the end of the chain.
//! - `copy`: scans keyspaces into data files.
//! - `changes`: collects versions into change files.
//! - `holds`, `namespaces`: keep revisions of etcd namespaces readable, and copy them.
//! - `publish`: writes the manifest, and moves the cursor and the holds.
//! - `full`, `increment`: one backup of each kind.
//! - `follow`: increments without end.

mod changes;
mod copy;
mod follow;
mod full;
pub(crate) mod holds;
mod increment;
mod job;
pub(crate) mod namespaces;
mod options;
mod publish;
pub(crate) mod run;

use cribwork_client::Client;

pub use self::follow::{FollowEvent, FollowOptions};
use self::job::{Job, Tip};
use self::options::NoIncrement;
pub use self::options::{CreateOptions, Created, FullReason};
use crate::error::BackupError;
use crate::repository::Repository;

impl Repository {
    /// Appends an increment with a copy of the raw keys. If that is impossible, or the options say so, it appends a
    /// full backup: a snapshot of the transactional keys, and the current raw keys. A backup of all keys includes the
    /// etcd namespaces that the user may read.
    ///
    /// # Errors
    /// [`BackupError`]. Every backup in the chain is then whole. If writing the manifest failed, the new one may be
    /// among them.
    pub async fn create(
        &self,
        client: &Client,
        options: &CreateOptions,
    ) -> Result<Created, BackupError> {
        let job = Job::new(self, client, options).await?;
        let mut tip = job.tip(&Tip::default()).await?;
        if options.no_cursor {
            return job.full(&mut tip, None, FullReason::Requested).await;
        }
        let (at, reason) = match job.increment(&mut tip, !options.full).await {
            Ok(created) if options.full => (Some(created.manifest.ts()), FullReason::Requested),
            Ok(created) => return Ok(created),
            Err(NoIncrement::Impossible(reason)) => (None, reason),
            Err(NoIncrement::Failed(error)) => return Err(error),
        };
        job.full(&mut tip, at, reason).await
    }
}
