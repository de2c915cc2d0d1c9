//! Checks the state that a chain holds for one time: its files, and optionally its content against the source cluster.

use cribwork_client::Client;
use cribwork_types::KeyRange;

use crate::chain::{Selection, Until, Walk};
use crate::cluster::Cluster;
use crate::cluster::namespaces::{digest, is_purged, is_unused, namespaces, visible};
use crate::error::BackupError;
use crate::format::{Details, Digest, KeyKind, Manifest, Omission, OmissionKind, Stored};
use crate::merge::Piece;
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

impl Repository {
    /// Implements [`Self::verify_selection`], with the details of each backup.
    #[doc(hidden)]
    pub async fn verify_chain(
        &self,
        selection: &Selection,
        mut each: impl FnMut(&Manifest, &Details),
    ) -> Result<(), BackupError> {
        let mut walk = Walk::new(self, selection.numbers());
        while let Some(Stored { manifest, details, .. }) = walk.next_stored().await? {
            self.verify(&manifest).await?;
            each(&manifest, &details);
        }
        Ok(())
    }

    /// Implements [`Self::verify_against`]. Returns the namespaces that it could not compare, or that the backup lacks.
    #[doc(hidden)]
    pub async fn compare_with(
        &self,
        selection: &Selection,
        client: &Client,
    ) -> Result<Vec<Omission>, BackupError> {
        self.require_key(&selection.full)?;
        let cluster = Cluster::new(client, &self.runtime);
        let (source, found) =
            (selection.full.cluster_id, cluster.retry(|| client.cluster_id()).await?);
        if found.get() != source {
            let why =
                format!("the backup is of cluster {source}, and this is cluster {}", found.get());
            return Err(BackupError::OtherSource(why));
        }
        let hold = cluster.hold(selection.ts).await?;
        // The namespaces come first, because the hold does not keep their users from compacting them.
        let unchecked = match selection.full.spans == [KeyRange::all()] {
            true => self.compare_namespaces(selection, client).await,
            false => Ok(Vec::new()),
        };
        let compared = self.compare_txn(selection, &cluster).await;
        hold.release().await;
        compared.and(unchecked)
    }

    async fn compare_namespaces(
        &self,
        selection: &Selection,
        client: &Client,
    ) -> Result<Vec<Omission>, BackupError> {
        let (service, until) = (namespaces(client, &self.runtime), Until::of(selection));
        let (mut listed, hidden) = visible(&*service).await?;
        let omission =
            |name: Option<&str>, why: &str| Omission::new(OmissionKind::Namespace, name, why);
        let mut unchecked = Vec::new();
        if let Some(count) = hidden.filter(|count| *count > 0) {
            unchecked.push(omission(None, &format!("this user may not read {count} of them")));
        }
        let histories = match self.histories(selection, None, until).await {
            Err(BackupError::NotCovered(why)) => return Ok(vec![omission(None, &why)]),
            histories => histories?,
        };
        for history in histories {
            let state = self.merge_namespace(history, until).await?;
            let name = &state.copy.name;
            let now = listed.extract_if(.., |it| it.name == *name).next();
            let found = match now
                .filter(|it| it.importing.is_empty() && it.imported == state.copy.imported)
            {
                Some(_) => digest(&*service, name, state.revision).await.map(Some),
                None => Ok(None),
            };
            let why = match found {
                Ok(Some(found)) => {
                    let (mut expected, unlimited) =
                        (Digest::default(), RateLimit::new(self.runtime.clone(), None));
                    state.load_pairs(self, &mut expected, &unlimited).await?;
                    if found == expected {
                        continue;
                    }
                    let why = format!("the cluster has {found}, and the backup {expected}");
                    return Err(BackupError::NamespaceMismatch { name: name.clone(), why });
                }
                Ok(None) => "it was deleted or replaced since, or this user may not read it",
                Err(error) if is_purged(&error) => {
                    "the cluster has compacted the backup's revision"
                }
                Err(error) => return Err(error.into()),
            };
            unchecked.push(omission(Some(name), why));
        }
        let lacking = listed.iter().filter(|it| !is_unused(it));
        unchecked.extend(
            lacking.map(|it| {
                omission(Some(&it.name), "the cluster has it now, and the backup does not")
            }),
        );
        Ok(unchecked)
    }

    async fn compare_txn(
        &self,
        selection: &Selection,
        cluster: &Cluster,
    ) -> Result<(), BackupError> {
        let keyspaces = self.plan_keyspaces(selection, &selection.full.spans).await?;
        let cluster = &Cluster::new(&keyspaces.client(&cluster.client)?, &self.runtime);
        let merged = self.merge(selection, &keyspaces.spans).await?;
        let mut pieces = merged.pieces();
        pieces.retain(|piece| piece.part.keyspace == KeyKind::Txn);
        self.progress.begin(Stage::Compare, Some(pieces.iter().map(Piece::bytes).sum()));
        merged.compare_all(cluster, &pieces, selection.ts).await.map(drop)
    }
}
