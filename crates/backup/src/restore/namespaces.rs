//! Restores etcd namespaces, each through an import.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use cribwork_client::proto::namespaces::{Accounts, Pair, Summary};
use cribwork_client::{Client, ClientError};
use cribwork_types::namespace::{DELETION_PREFIX, revision_by_clock};
use cribwork_types::{Runtime, mutant};

use super::records::{Records, Scope};
use crate::chain::{Selection, Until};
use crate::cluster::import::cancel;
use crate::cluster::namespaces::{Namespaces, namespaces, readable};
use crate::cluster::target::{Replacement, Target, opened};
use crate::cluster::{Imported, NamespaceImport};
use crate::error::{BackupError, Refusal};
use crate::merge::{NamespaceState, PairSink};
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

/// A restored namespace opens at the cluster's time in microseconds. If the cluster's clock is too far behind for that,
/// it opens this far above the restored revision.
pub const REVISION_JUMP: i64 = 1_000_000_000;
/// The highest revision at which a namespace can open.
const OPENING_MAX: i64 = 1 << 55;
/// What a pair takes in a namespace's index, besides its key.
const INDEX_ROW_BYTES: u64 = 64;
/// The setting that limits that index.
const QUOTA: &str = "etcd_index_max";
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

/// What a restore will do to one namespace.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedNamespace {
    /// The namespace in the backup.
    pub name: String,
    /// The namespace to fill.
    pub target: String,
    /// The revision that is restored.
    pub revision: i64,
    /// The keys of the target that are deleted first.
    pub replaced_keys: u64,
}

struct Planned {
    state: NamespaceState,
    target: Target,
}

/// Namespaces whose changes are merged, and whose targets were found usable.
pub(crate) struct NamespaceRestore {
    service: Arc<dyn Namespaces>,
    planned: Vec<Planned>,
}

impl Repository {
    /// Restores one etcd namespace and nothing else. Its target must be empty, or hold a restore of the same revision
    /// that no client has changed.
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
        let scope = Scope::Namespace(options.target.as_ref().unwrap_or(&options.name));
        let mut records = self.plan_records(selection, client, scope, Default::default()).await?;
        Ok(self.restore_namespace_with(selection, client, options, &mut records, false).await?.0)
    }

    /// Makes the checks of [`Self::restore_namespace_with`], and writes nothing.
    ///
    /// # Errors
    /// [`BackupError`].
    #[doc(hidden)]
    pub async fn plan_namespace(
        &self,
        selection: &Selection,
        client: &Client,
        options: &NamespaceOptions,
        records: &Records,
        replace: bool,
    ) -> Result<PlannedNamespace, BackupError> {
        let service = namespaces(client, &self.runtime);
        let restore =
            NamespaceRestore::plan(self, service, selection, Some(options), replace).await?;
        restore.check_room(self, records).await?;
        restore.targets().pop().ok_or_else(none_selected)
    }

    /// What a restore of all namespaces, or of `only` one, would do to their present contents.
    ///
    /// # Errors
    /// [`BackupError`].
    #[doc(hidden)]
    pub async fn plan_replacements(
        &self,
        selection: &Selection,
        client: &Client,
        only: Option<&NamespaceOptions>,
        replace: bool,
    ) -> Result<Vec<Replacement>, BackupError> {
        let service = namespaces(client, &self.runtime);
        let mut replaced = Vec::new();
        for Planned { state, target } in
            NamespaceRestore::choose(self, service, selection, only, replace).await?.planned
        {
            replaced.push(target.replacement(state.is_empty(self).await?, &state.accounts));
        }
        Ok(replaced)
    }
}

pub(super) fn none_selected() -> BackupError {
    BackupError::NotCovered("no namespace is selected".to_owned())
}

/// The revision at which a restore of `state` opens at `now_ms`. It is above those that the source has given out since,
/// and above those of all earlier restores, of which this cluster knows nothing.
fn opening(state: &NamespaceState, now_ms: u64) -> i64 {
    let by_clock = revision_by_clock(state.copy.revision, state.copy.time_ms, now_ms);
    let by_clock =
        by_clock.filter(|it| *it > state.revision && !mutant!("restore-repeats-revisions"));
    by_clock.unwrap_or(state.revision + REVISION_JUMP)
}

fn is_deleted(NamespaceState { copy, revision, .. }: &NamespaceState) -> bool {
    copy.imported.starts_with(DELETION_PREFIX) && *revision == copy.revision && copy.rows() == 0
}

/// Fails if the cluster would refuse `accounts`, which it gets only after the target has been emptied.
async fn check_users(
    service: &dyn Namespaces,
    name: &str,
    accounts: &Accounts,
) -> Result<(), BackupError> {
    let is_used = accounts.enabled || accounts.users.len() + accounts.roles.len() > 0;
    if is_used && service.is_too_old_for_users().await {
        let why = format!("etcd namespace {name} has users, which the cluster cannot store yet");
        let hint = "upgrade all nodes, and turn hold_features off";
        return Err(Refusal::SECURITY.error_with_hint(why, hint.to_owned()));
    }
    Ok(())
}

/// Sums up the index that pairs need.
struct IndexBytes(u64);

impl PairSink for IndexBytes {
    async fn add(&mut self, pair: Pair) -> Result<(), BackupError> {
        self.0 += pair.key.len() as u64 + INDEX_ROW_BYTES;
        Ok(())
    }
}

impl NamespaceRestore {
    /// A restore of no namespace.
    pub(super) fn none(service: Arc<dyn Namespaces>) -> Self {
        Self { service, planned: Vec::new() }
    }

    /// Prepares all namespaces of `selection`, or `only` one. It writes nothing to the cluster. Call it before the restore
    /// is recorded there: a record shows that an earlier process may have finished some namespaces.
    pub(crate) async fn plan(
        repository: &Repository,
        service: Arc<dyn Namespaces>,
        selection: &Selection,
        only: Option<&NamespaceOptions>,
        replace: bool,
    ) -> Result<Self, BackupError> {
        let restore = Self::choose(repository, service, selection, only, replace).await?;
        // The merge has read the changes. A damaged copy, too, must show before anything is deleted.
        if restore.planned.iter().any(|it| it.target.is_replaced()) {
            for Planned { state, .. } in &restore.planned {
                state.verify(repository).await?;
            }
        }
        Ok(restore)
    }

    /// Merges the changes of each namespace, and chooses its target.
    async fn choose(
        repository: &Repository,
        service: Arc<dyn Namespaces>,
        selection: &Selection,
        only: Option<&NamespaceOptions>,
        replace: bool,
    ) -> Result<Self, BackupError> {
        let until = only.and_then(|it| it.revision).map_or(Until::of(selection), Until::Revision);
        let (name, renamed) = (only.map(|it| &*it.name), only.and_then(|it| it.target.as_ref()));
        let mut states = Vec::new();
        for history in repository.histories(selection, name, until).await? {
            repository.progress.begin(Stage::Merge, None);
            states.push(repository.merge_namespace(history, until).await?);
        }
        if states.is_empty() {
            return Ok(Self::none(service));
        }
        let is_resumed = only.is_none() && service.is_restoring().await?;
        let (listed, now_ms) = (service.list().await?, service.now_ms().await?);
        let mut planned = Vec::new();
        for state in states {
            let (cluster, name, revision) =
                (selection.full.cluster_id, &state.copy.name, state.revision);
            if opening(&state, now_ms) > OPENING_MAX {
                let why =
                    format!("etcd namespace {name} cannot continue above revision {revision}");
                return Err(BackupError::NotCovered(why));
            }
            // A chain keeps a deleted namespace only for its revision, which is no reason to empty a live one.
            let is_live = listed.iter().any(|it| it.name == *name && it.keys + it.leases > 0);
            if only.is_none() && is_live && is_deleted(&state) {
                continue;
            }
            let id = format!("{ID_PREFIX}{cluster}/{name}/{revision}");
            let target = Target::choose(&listed, renamed.unwrap_or(name), id, replace, is_resumed)?;
            target.check(&*service).await?;
            if target.is_replaced() {
                check_users(&*service, &state.copy.name, &state.accounts).await?;
            }
            planned.push(Planned { state, target });
        }
        Ok(Self { service, planned })
    }

    /// Fails if a namespace would be emptied for pairs that exceed its quota. A restored quota has held them before.
    pub(super) async fn check_room(
        &self,
        repository: &Repository,
        records: &Records,
    ) -> Result<(), BackupError> {
        if records.settings.iter().any(|it| it.name == QUOTA) {
            return Ok(());
        }
        let unlimited = RateLimit::new(repository.runtime.clone(), None);
        for Planned { state, target } in &self.planned {
            let (name, quota, mut needed) =
                (&target.found.name, target.found.quota_bytes, IndexBytes(0));
            if target.is_replaced() && quota > 0 {
                state.load_pairs(repository, &mut needed, &unlimited).await?;
            }
            if needed.0 > quota {
                let why = format!(
                    "etcd namespace {name} needs an index of {} bytes, and {QUOTA} is {quota}",
                    needed.0
                );
                return Err(Refusal::QUOTA.error(why));
            }
        }
        Ok(())
    }

    /// What the restore will do, in the order of the results of [`Self::complete`].
    pub(crate) fn targets(&self) -> Vec<PlannedNamespace> {
        let describe = |Planned { state, target }: &Planned| PlannedNamespace {
            name: state.copy.name.clone(),
            target: target.found.name.clone(),
            revision: state.revision,
            replaced_keys: if target.is_replaced() { target.found.keys } else { 0 },
        };
        self.planned.iter().map(describe).collect()
    }

    /// Closes all targets to etcd clients, and empties them. It replaces none before all others are closed, and reopens
    /// those others if it fails.
    pub(crate) async fn begin(&self) -> Result<Vec<NamespaceImport>, ClientError> {
        let mut order: Vec<_> = self.planned.iter().map(|it| &it.target).enumerate().collect();
        order.sort_by_key(|(_, target)| target.is_replaced());
        let mut imports: BTreeMap<usize, NamespaceImport> = BTreeMap::new();
        for (index, target) in order {
            match NamespaceImport::start(self.service.clone(), target).await {
                Ok(import) => drop(imports.insert(index, import)),
                Err(error) => {
                    for (index, import) in imports {
                        // Clients must not take a replaced namespace for an empty one.
                        if !self.planned[index].target.is_replaced() {
                            import.abandon().await;
                        }
                    }
                    return Err(error);
                }
            }
        }
        Ok(imports.into_values().collect())
    }

    /// Fills, opens and compares the namespaces, one after another. `imports` are those of [`Self::begin`].
    pub(crate) async fn complete(
        &self,
        repository: &Repository,
        imports: Vec<NamespaceImport>,
        rate_limit: &RateLimit,
    ) -> Result<Vec<Imported>, BackupError> {
        let mut restored = Vec::new();
        for (Planned { state, target }, mut import) in self.planned.iter().zip(imports) {
            let found = &target.found;
            if target.is_finished() && found.revision != opened(found) {
                tracing::warn!(
                    "etcd namespace {} was restored before the interruption, and keeps its changes since then",
                    found.name
                );
            }
            repository.progress.begin(Stage::Restore, None);
            if !mutant!("restore-opens-namespace") {
                import.set_accounts(state.accounts.clone());
            }
            state.load(repository, &mut import, rate_limit).await?;
            repository.progress.begin(Stage::Compare, None);
            restored.push(import.finish(opening(state, self.service.now_ms().await?)).await?);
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
    for namespace in unfinished_namespace_restores(client, runtime).await? {
        cancel(&*service, &namespace.name).await?;
        cancelled.push(namespace.name);
    }
    Ok(cancelled)
}

/// The namespaces that [`cancel_namespace_restores`] would empty.
///
/// # Errors
/// [`ClientError`].
#[doc(hidden)]
pub async fn unfinished_namespace_restores(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
) -> Result<Vec<Summary>, ClientError> {
    let mut listed = readable(&*namespaces(client, runtime)).await?;
    listed.retain(|it| it.importing.starts_with(ID_PREFIX) || it.importing == CANCELLED);
    Ok(listed)
}
