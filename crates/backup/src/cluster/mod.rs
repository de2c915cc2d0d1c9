//! What backups and restores need from a cluster.
//!
//! - `restore_record`: the key that marks an unfinished restore.
//! - `records`: the cluster's settings and security policy, and what the user may read of them.
//! - `layout`: the ranges and stores, which decide how much runs at a time, and in which order.
//! - `scan`: reads one keyspace, page by page.
//! - `compare`: compares a span with what a backup holds.
//! - `namespaces`: the calls that read and fill etcd namespaces.
//! - `target`: checks and empties the namespace that an import fills.
//! - `import`: fills a namespace, and compares the result.

mod compare;
pub(crate) mod import;
mod layout;
pub(crate) mod namespaces;
pub(crate) mod records;
mod restore_record;
mod scan;
pub(crate) mod target;

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::bulk::Retry;
use cribwork_client::{AdminClient, Client, ClientError, ServiceSafePoint};
use cribwork_types::{Runtime, Timestamp};

pub(crate) use self::compare::Expected;
pub use self::import::{Imported, NamespaceImport, cancel_import};
pub(crate) use self::layout::Layout;
pub use self::namespaces::release_holds;
pub use self::restore_record::{
    RESTORE_KEY, UnfinishedRestore, cancel_restore, unfinished_restore,
};
pub(crate) use self::scan::Scan;
#[doc(hidden)]
pub use self::target::{
    Replacement, delete_namespace, is_as_imported, is_being_deleted, is_deleted,
};
use crate::error::BackupError;

/// How often a new snapshot is tried if garbage collection passes it before it is protected.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 5;

/// A client whose requests are retried for longer than one call's timeout, because a failure discards hours of work.
/// They have a low priority.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) admin: AdminClient,
    pub(crate) runtime: Arc<dyn Runtime>,
}

impl Cluster {
    pub(crate) fn new(client: &Client, runtime: &Arc<dyn Runtime>) -> Self {
        Self { client: client.with_low_priority(), admin: client.admin(), runtime: runtime.clone() }
    }

    /// Runs an idempotent request, and repeats it after transient errors.
    pub(crate) async fn retry<T, F>(&self, request: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        Retry::new(&*self.runtime).run(request).await
    }

    pub(crate) async fn timestamp(&self) -> Result<Timestamp, ClientError> {
        self.retry(|| self.client.timestamp()).await
    }

    /// The cluster's time in Unix seconds. Expiry follows it, because this machine's clock may be wrong.
    pub(crate) async fn now_s(&self) -> Result<u64, ClientError> {
        Ok((self.timestamp().await?.physical_ms() + 500) / 1000)
    }

    /// Protects the snapshot at `ts` from garbage collection.
    pub(crate) async fn hold(&self, ts: Timestamp) -> Result<ServiceSafePoint, BackupError> {
        match self.retry(|| self.client.keep_versions(ts, Duration::MAX)).await {
            Err(ClientError::Invalid { .. }) => Err(BackupError::SnapshotGone(ts)),
            outcome => Ok(outcome?),
        }
    }

    /// Takes a new snapshot and protects it.
    pub(crate) async fn hold_now(&self) -> Result<ServiceSafePoint, BackupError> {
        let mut attempts = 1;
        loop {
            let ts = self.timestamp().await?;
            match self.hold(ts).await {
                Err(BackupError::SnapshotGone(_)) if attempts < SNAPSHOT_ATTEMPTS_MAX => {}
                outcome => return outcome,
            }
            attempts += 1;
        }
    }

    /// Explains why a read at `ts` failed with `error`.
    pub(crate) async fn read_failure(&self, ts: Timestamp, error: ClientError) -> BackupError {
        if let Some(destroyed_at) = error.destroyed_at() {
            return BackupError::Destroyed(destroyed_at);
        }
        let is_refusal =
            !matches!(error, ClientError::Timeout { .. } | ClientError::Connect { .. });
        if is_refusal && self.client.gc_safe_point().await.is_ok_and(|safe_point| safe_point > ts) {
            return BackupError::SnapshotGone(ts);
        }
        error.into()
    }
}
