//! Which keyspaces of API V2 a backup holds. A backup of all keys has them all, if its user may read them. One of
//! exactly the two spans of a keyspace has that one. Any other has only V1 keys.

use cribwork_client::ClientError;
use cribwork_client::proto::keyspacepb::KeyspaceState;
use cribwork_client::proto::keyspaces::Keyspace;
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::{KeyRange, Timestamp, mutant};

use super::job::{Job, Tip};
use super::options::{FullReason, NoIncrement};
use crate::cluster::Cluster;
use crate::format::{Manifest, Omission, OmissionKind, SavedKeyspace};

/// True if a backup of the normalized `spans` reads the keys of keyspaces.
pub(crate) async fn are_included(
    cluster: &Cluster,
    spans: &[KeyRange],
) -> Result<bool, ClientError> {
    if spans != [KeyRange::all()] {
        let id = spans.first().and_then(|span| KeyspaceId::of_key(&span.start));
        return Ok(id.is_some_and(|id| spans == id.spans()));
    }
    Ok(match cluster.user().await? {
        user if user.has_all_keyspaces() => true,
        // A trial should report only the rights that matter.
        user if user.is_on_trial() => {
            !cluster.retry(|| cluster.client.reserved_keyspaces()).await?.is_empty()
        }
        user => !user.is_auth_on(),
    })
}

/// The creation of `keyspace`, for a backup of the times from `first` on. A manifest has one period for each keyspace. So
/// one that was deleted and restored within those times counts as existing throughout, which keeps its earlier keys.
fn created_at(keyspace: &Keyspace, first: Timestamp) -> u64 {
    match keyspace.freed_at > first.get() && !mutant!("restored-keyspace-has-no-past") {
        true => keyspace.first_created_at,
        false => keyspace.created_at,
    }
}

impl Job<'_> {
    /// The keyspaces for the backup after `tip`. Its keys must have been read, so that the owner of each is listed.
    pub(super) async fn keyspaces(
        &self,
        tip: &Tip,
        manifest: &Manifest,
        omitted: &mut Vec<Omission>,
    ) -> Result<Vec<SavedKeyspace>, NoIncrement> {
        let base = tip.link.as_ref().filter(|_| manifest.increment.is_some());
        let mut saved = match base {
            Some(base) => self.keyspaces_since(tip.full_ts, base.ts).await?,
            None => self.keyspaces_since(manifest.ts(), manifest.ts()).await?,
        };
        if !self.has_keyspaces && saved.drain(..).any(|it| it.deleted_at.is_none()) {
            let why = "this user may not read them all: grant it read with --space keyspace --prefix \"\"";
            omitted.push(Omission::new(OmissionKind::Keyspace, None, why));
        }
        let Some(base) = base else { return Ok(saved) };
        let before = &base.details.keyspaces;
        let is_missing =
            |it: &SavedKeyspace| it.exists_at(base.ts) && before.iter().all(|old| old.id != it.id);
        if saved.iter().any(is_missing) || (!self.has_keyspaces && !before.is_empty()) {
            tracing::warn!(
                "a full backup is needed, because the right to read keyspaces has changed"
            );
            return Err(NoIncrement::Impossible(FullReason::Requested));
        }
        Ok(saved)
    }

    /// The keyspaces in the job's spans that may have had keys at `ts` or later, for a backup of the times from `first` on.
    pub(super) async fn keyspaces_since(
        &self,
        ts: Timestamp,
        first: Timestamp,
    ) -> Result<Vec<SavedKeyspace>, ClientError> {
        if !self.has_keyspaces && !self.has_all_keys() {
            return Ok(Vec::new());
        }
        let mut listed = self.cluster.retry(|| self.cluster.client.reserved_keyspaces()).await?;
        listed.retain(|it| it.state() != KeyspaceState::Tombstone || it.changed_at >= ts.get());
        let saved = listed.into_iter().map(|it| SavedKeyspace {
            id: it.id,
            created_at: created_at(&it, first),
            deleted_at: Some(it.deleted_at).filter(|at| *at != 0),
            is_disabled: it.state() == KeyspaceState::Disabled,
            name: it.name,
        });
        Ok(saved.filter(|it| self.has_all_keys() || self.spans == it.spans()).collect())
    }
}
