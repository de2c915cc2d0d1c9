//! Keeps revisions of etcd namespaces readable, although their clients compact.
//!
//! A backup holds what it reads until its manifest is written. The chain's hold, which has the name of its cursor, then
//! takes over. So a killed backup leaves only holds that expire within minutes.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_client::proto::namespaces::Summary;
use futures_util::future::{Either, select};
use parking_lot::Mutex;

use super::run::Run;
use crate::cluster::namespaces::Namespaces;
use crate::format::{NamespaceBackup, names};

/// How long a backup's own hold outlasts its process.
const TTL: Duration = Duration::from_secs(10 * 60);
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// The holds of one backup.
pub(crate) struct Holds<'h> {
    pub(super) service: &'h dyn Namespaces,
    pub(super) run: &'h Run<'h>,
    name: String,
    /// The held revision of each namespace.
    held: Mutex<BTreeMap<String, i64>>,
}

impl<'h> Holds<'h> {
    pub(crate) fn new(service: &'h dyn Namespaces, run: &'h Run<'h>) -> Self {
        let name = format!("{}/reading", names::cursor(&run.name));
        Self { service, run, name, held: Mutex::default() }
    }

    /// Holds `revision`, or the current one if that is `None`. Returns the namespace's current state.
    pub(super) async fn take(
        &self,
        namespace: &str,
        revision: Option<i64>,
    ) -> Result<Summary, ClientError> {
        let summary = self.service.hold(namespace, &self.name, revision.unwrap_or(0), TTL).await?;
        self.held.lock().insert(namespace.to_owned(), revision.unwrap_or(summary.revision));
        Ok(summary)
    }

    /// Renews the holds while `work` runs, and then ends them.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                self.run.repository.runtime.sleep(RENEW_INTERVAL).await;
                self.set_all(TTL).await;
            }
        };
        let outcome = match select(pin!(work), pin!(renewing)).await {
            Either::Left((outcome, _)) | Either::Right((outcome, _)) => outcome,
        };
        self.set_all(Duration::ZERO).await;
        outcome
    }

    /// A failure is not an error: a read of a purged revision fails by itself, and a hold expires by itself.
    async fn set_all(&self, ttl: Duration) {
        let held = self.held.lock().clone();
        for (namespace, revision) in held {
            if let Err(error) = self.service.hold(&namespace, &self.name, revision, ttl).await {
                tracing::info!(%error, %namespace, "cannot renew or end a hold");
            }
        }
    }
}

/// Moves the chain's holds to the revisions of a backup whose manifest is written. A failure does not affect that
/// backup; at worst the next one copies the namespace again.
pub(crate) async fn move_chain_holds(
    service: &dyn Namespaces,
    cursor: &str,
    backups: &[NamespaceBackup],
    max_lag: Duration,
) {
    for NamespaceBackup { name, revision, .. } in backups {
        if let Err(error) = service.hold(name, cursor, *revision, max_lag).await {
            tracing::warn!(%error, %name, "the backup is complete, but its hold has not moved");
        }
    }
}
