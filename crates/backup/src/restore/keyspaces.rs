//! Which keyspaces of API V2 a restore brings back. They are created before their keys are written, and the keys of all
//! others are left out, so no key of a keyspace becomes a V1 key.

use cribwork_client::proto::keyspacepb::KeyspaceState;
use cribwork_client::{Client, ClientError};
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::{KeyRange, SpanSet, mutant};

use crate::chain::Selection;
use crate::cluster::Cluster;
use crate::error::BackupError;
use crate::format::{KeyKind, SavedKeyspace};
use crate::repository::Repository;

pub(crate) struct KeyspacePlan {
    pub(super) restored: Vec<SavedKeyspace>,
    /// Those that existed when the raw keys were copied. Under the prefixes of any other, that copy has V1 keys.
    with_raw: Vec<SavedKeyspace>,
    /// The selected spans, without the keyspaces that are left out.
    pub(crate) spans: Vec<KeyRange>,
}

impl Repository {
    /// The spans that select the keyspace `name` for a restore.
    ///
    /// # Errors
    /// [`BackupError::NotCovered`] if the backup has no such keyspace at the selected time.
    #[doc(hidden)]
    pub async fn keyspace_spans(
        &self,
        selection: &Selection,
        name: &str,
    ) -> Result<Vec<KeyRange>, BackupError> {
        let saved = self.root(selection.backup.number).await?.details.keyspaces;
        let found = saved.iter().find(|it| it.name == name && it.exists_at(selection.ts));
        let why = || {
            format!(
                "backup {} has no keyspace {name} at the selected time",
                selection.backup.number
            )
        };
        Ok(found.ok_or_else(|| BackupError::NotCovered(why()))?.spans().to_vec())
    }

    /// Plans a restore of the normalized `spans`: all keys have all keyspaces, and the two spans of one have that one.
    pub(crate) async fn plan_keyspaces(
        &self,
        selection: &Selection,
        spans: &[KeyRange],
    ) -> Result<KeyspacePlan, BackupError> {
        let mut saved = self.root(selection.backup.number).await?.details.keyspaces;
        let with_raw = match saved.is_empty() || selection.raw.number == selection.backup.number {
            true => saved.clone(),
            false => self.root(selection.raw.number).await?.details.keyspaces,
        };
        saved.retain(|it| {
            it.created_at <= selection.ts.get() || with_raw.iter().any(|raw| raw.id == it.id)
        });
        let (restored, mut others): (Vec<_>, Vec<_>) = saved.into_iter().partition(|it| {
            it.exists_at(selection.ts) && (spans == [KeyRange::all()] || spans == it.spans())
        });
        if mutant!("keyspace-restored-as-v1") {
            others.clear();
        }
        let left_out = others.iter().flat_map(SavedKeyspace::spans).collect();
        let spans = SpanSet::from_iter(spans.iter().cloned()).without(&left_out).spans().to_vec();
        if spans.is_empty() {
            let why = "these keys belong to a keyspace: restore it with --keyspace, to a time at which it existed";
            return Err(BackupError::NotCovered(why.to_owned()));
        }
        Ok(KeyspacePlan { restored, with_raw, spans })
    }
}

/// The ids of the cluster's deleted keyspaces that still have keys.
async fn unfreed(cluster: &Cluster) -> Result<Vec<u32>, ClientError> {
    let listed = cluster.retry(|| cluster.client.reserved_keyspaces()).await?;
    Ok(listed.iter().filter(|it| it.has_keys).map(|it| it.id).collect())
}

impl KeyspacePlan {
    /// A handle of `client` that sees all restored keys.
    pub(crate) fn client(&self, client: &Client) -> Result<Client, ClientError> {
        client.with_all_keyspaces(!self.restored.is_empty())
    }

    /// True if a row of the backup belongs to a keyspace.
    pub(super) fn owns(&self, family: KeyKind, key: &[u8]) -> bool {
        let known = if family == KeyKind::Txn { &self.restored } else { &self.with_raw };
        KeyspaceId::of_key(key).is_some_and(|id| known.iter().any(|it| it.id == id.0))
    }

    /// The keyspaces that the target lacks. Fails if one of its own has the name or the id of one.
    pub(super) async fn missing(
        &self,
        cluster: &Cluster,
    ) -> Result<Vec<&SavedKeyspace>, ClientError> {
        let mut missing = Vec::new();
        if self.restored.is_empty() {
            return Ok(missing);
        }
        let mut own = cluster.retry(|| cluster.client.reserved_keyspaces()).await?;
        own.retain(|it| it.state() != KeyspaceState::Tombstone);
        for saved in &self.restored {
            match own.iter().find(|it| it.id == saved.id || it.name == saved.name) {
                None => missing.push(saved),
                Some(it) if (it.id, &it.name, it.deleted_at) == (saved.id, &saved.name, 0) => {}
                Some(it) => {
                    return Err(ClientError::Refused {
                        server_code: "CW-KEYSPACE-CONFLICT".to_owned(),
                        message: format!(
                            "the backup's keyspace {} (id {}) conflicts with this cluster's keyspace {} (id {})",
                            saved.name, saved.id, it.name, it.id
                        ),
                        advice: "if only the names are equal, delete this cluster's keyspace first; otherwise restore into another cluster".to_owned(),
                        retryable: false,
                    });
                }
            }
        }
        Ok(missing)
    }

    /// The spans in which the target still has keys of a deleted keyspace. [`Self::create`] has it free them.
    pub(super) async fn vacated(&self, cluster: &Cluster) -> Result<SpanSet, ClientError> {
        let ids = if self.restored.is_empty() { Vec::new() } else { unfreed(cluster).await? };
        let deleted = self.restored.iter().filter(|saved| ids.contains(&saved.id));
        Ok(deleted.flat_map(SavedKeyspace::spans).collect())
    }

    pub(super) async fn create(&self, cluster: &Cluster) -> Result<(), ClientError> {
        let client = &cluster.client;
        for saved in self.missing(cluster).await? {
            let create = || client.create_keyspace_with_id(&saved.name, Some(saved.id));
            while let Err(error) = cluster.retry(create).await {
                if !error.is_transient() || !unfreed(cluster).await?.contains(&saved.id) {
                    return Err(error);
                }
                tracing::warn!(
                    name = saved.name,
                    "the cluster is still freeing the deleted keyspace"
                );
            }
            if saved.is_disabled {
                cluster
                    .retry(|| client.set_keyspace_state(saved.id, KeyspaceState::Disabled))
                    .await?;
            }
        }
        Ok(())
    }
}
