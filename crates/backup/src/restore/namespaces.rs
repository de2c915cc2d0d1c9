//! Restores etcd namespaces, each through an import.

use std::num::NonZeroU64;
use std::sync::Arc;

use cribwork_client::{Client, ClientError};
use cribwork_types::Runtime;

use crate::chain::{Selection, Until};
use crate::cluster::import::{cancel, check_target};
use crate::cluster::namespaces::{Namespaces, namespaces, readable};
use crate::cluster::{Imported, NamespaceImport};
use crate::error::BackupError;
use crate::merge::NamespaceState;
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

/// A restored namespace opens this far above the restored revision, to skip those that its source gave out later.
pub const REVISION_JUMP: i64 = 1_000_000_000;
/// What the ids of a restore's imports start with.
const ID_PREFIX: &str = "restore/";
/// The id of an import whose cancellation has begun.
const CANCELLED: &str = "cancelled";

/// Options of [`Repository::restore_namespace`].
#[derive(Clone, Debug, Default)]
pub struct NamespaceOptions {
    /// The namespace in the backup.
    pub name: String,
    /// The namespace to fill; by default, `name`.
    pub target: Option<String>,
    /// The revision to restore; by default, that of the selected time.
    pub revision: Option<i64>,
    /// Limits the bytes of keys and values that are written.
    pub bytes_per_second: Option<NonZeroU64>,
}

struct Planned {
    state: NamespaceState,
    target: String,
    id: String,
}

/// Namespaces whose changes are merged, and whose targets were found new.
pub(crate) struct NamespaceRestore {
    service: Arc<dyn Namespaces>,
    planned: Vec<Planned>,
}

impl Repository {
    /// Restores one etcd namespace and nothing else. Its target must be new, or hold a restore of the same revision.
    ///
    /// # Errors
    /// [`BackupError`]. Once writing has begun, the target serves no etcd client until a later call completes the
    /// restore, or [`cancel_namespace_restores`] ends it.
    pub async fn restore_namespace(
        &self,
        selection: &Selection,
        client: &Client,
        options: &NamespaceOptions,
    ) -> Result<Imported, BackupError> {
        let service = namespaces(client, &self.runtime);
        let restore = NamespaceRestore::plan(self, service, selection, Some(options)).await?;
        let imports = restore.begin().await?;
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let restored = restore.complete(self, imports, &rate_limit).await?.pop();
        restored.ok_or_else(|| BackupError::NotCovered("no namespace is selected".to_owned()))
    }
}

impl NamespaceRestore {
    /// A restore of no namespace.
    pub(super) fn none(service: Arc<dyn Namespaces>) -> Self {
        Self { service, planned: Vec::new() }
    }

    /// Prepares all namespaces of `selection`, or `only` one. It writes nothing to the cluster.
    pub(crate) async fn plan(
        repository: &Repository,
        service: Arc<dyn Namespaces>,
        selection: &Selection,
        only: Option<&NamespaceOptions>,
    ) -> Result<Self, BackupError> {
        let until = only.and_then(|it| it.revision).map_or(Until::of(selection), Until::Revision);
        let (name, target) = (only.map(|it| &*it.name), only.and_then(|it| it.target.as_ref()));
        let mut planned = Vec::new();
        for history in repository.histories(selection, name, until).await? {
            repository.progress.begin(Stage::Merge, None);
            let state = repository.merge_namespace(history, until).await?;
            let (cluster, name) = (selection.full.cluster_id, &state.copy.name);
            let id = format!("{ID_PREFIX}{cluster}/{name}/{}", state.revision);
            let target = target.unwrap_or(name).clone();
            planned.push(Planned { state, target, id });
        }
        if !planned.is_empty() {
            let listed = service.list().await?;
            planned.iter().try_for_each(|it| check_target(&listed, &it.target, &it.id))?;
        }
        Ok(Self { service, planned })
    }

    /// Closes all targets to etcd clients, or none that was open.
    pub(crate) async fn begin(&self) -> Result<Vec<NamespaceImport>, ClientError> {
        let mut imports: Vec<NamespaceImport> = Vec::new();
        for Planned { target, id, .. } in &self.planned {
            match NamespaceImport::start(self.service.clone(), target, id.clone()).await {
                Ok(import) => imports.push(import),
                Err(error) => {
                    for import in imports {
                        import.abandon().await;
                    }
                    return Err(error);
                }
            }
        }
        Ok(imports)
    }

    /// Fills, opens and compares the namespaces, one after another. `imports` are those of [`Self::begin`].
    pub(crate) async fn complete(
        &self,
        repository: &Repository,
        imports: Vec<NamespaceImport>,
        rate_limit: &RateLimit,
    ) -> Result<Vec<Imported>, BackupError> {
        let mut restored = Vec::new();
        for (Planned { state, .. }, mut import) in self.planned.iter().zip(imports) {
            repository.progress.begin(Stage::Restore, None);
            state.load(repository, &mut import, rate_limit).await?;
            repository.progress.begin(Stage::Compare, None);
            restored.push(import.finish(state.revision + REVISION_JUMP).await?);
        }
        Ok(restored)
    }
}

/// Cancels the unfinished restores of etcd namespaces, and deletes what they have loaded. Returns their names.
///
/// # Errors
/// [`ClientError`].
pub async fn cancel_namespace_restores(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
) -> Result<Vec<String>, ClientError> {
    let (service, mut cancelled) = (namespaces(client, runtime), Vec::new());
    for namespace in readable(&*service).await? {
        if namespace.importing.starts_with(ID_PREFIX) || namespace.importing == CANCELLED {
            cancel(&*service, &namespace.name).await?;
            cancelled.push(namespace.name);
        }
    }
    Ok(cancelled)
}
