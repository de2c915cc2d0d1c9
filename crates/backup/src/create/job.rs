//! What all backups of one command share, and the end of the chain that they extend.

use std::collections::BTreeMap;
use std::sync::Arc;

use cribwork_client::Client;
use cribwork_types::{KeyRange, Timestamp};

use super::holds::Holds;
use super::namespaces::{Leases, NamespaceCopier};
use super::options::{CreateOptions, FullReason};
use super::run::Run;
use crate::chain::{Link, Walk};
use crate::cluster::namespaces::{Namespaces, namespaces};
use crate::cluster::{Cluster, RESTORE_KEY, UnfinishedRestore};
use crate::error::BackupError;
use crate::format::{FULL_FORMAT, Manifest, names, spans};
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

pub(super) struct Job<'j> {
    pub(super) repository: &'j Repository,
    pub(super) options: &'j CreateOptions,
    pub(super) cluster: Cluster,
    pub(super) namespaces: Arc<dyn Namespaces>,
    cluster_id: u64,
    /// Normalized.
    pub(super) spans: Vec<KeyRange>,
    pub(super) rate_limit: RateLimit,
}

/// The end of a chain.
#[derive(Clone, Debug, Default)]
pub(super) struct Tip {
    /// The highest number in the chain; 0 if it is empty.
    pub(super) number: u64,
    /// The newest backup whose manifest is readable.
    pub(super) link: Option<Link>,
    /// The timestamp of the newest full backup.
    pub(super) full_ts: Timestamp,
    /// Why the newest backup cannot be restored.
    defect: Option<BackupError>,
}

impl Tip {
    /// The backup that an increment would continue, or why there is none.
    pub(super) fn base(&self) -> Result<&Link, FullReason> {
        match (&self.defect, &self.link) {
            (Some(defect), _) => Err(FullReason::Damaged(defect.to_string())),
            (None, link) => link.as_ref().ok_or(FullReason::First),
        }
    }

    /// Moves on to a manifest that has been written.
    pub(super) fn advance(&mut self, manifest: &Manifest, sha256: String) {
        let full_ts = if manifest.increment.is_none() { manifest.ts() } else { self.full_ts };
        let link = Some(Link::new(manifest, sha256));
        *self = Self { number: manifest.number, link, full_ts, defect: None };
    }
}

impl<'j> Job<'j> {
    pub(super) async fn new(
        repository: &'j Repository,
        client: &Client,
        options: &'j CreateOptions,
    ) -> Result<Self, BackupError> {
        let (cluster, spans) =
            (Cluster::new(client, &repository.runtime), spans::normalize(&options.spans));
        if spans.is_empty() {
            return Err(BackupError::NotCovered("no keys are selected".to_owned()));
        }
        let cluster_id = cluster.retry(|| client.cluster_id()).await?.get();
        let rate_limit = RateLimit::new(repository.runtime.clone(), options.bytes_per_second);
        let namespaces = namespaces(client, &repository.runtime);
        Ok(Self { repository, options, cluster, namespaces, cluster_id, spans, rate_limit })
    }

    /// True if the chain includes the etcd namespaces, as one of all keys does.
    pub(super) fn has_namespaces(&self) -> bool {
        self.spans == [KeyRange::all()]
    }

    /// Writes the namespaces of the backup after `tip`, and adds them to its manifest.
    pub(super) async fn add_namespaces(
        &self,
        tip: &Tip,
        holds: &Holds<'_>,
        manifest: &mut Manifest,
        leases: Leases,
    ) -> Result<(), BackupError> {
        if self.has_namespaces() {
            let link = tip.link.as_ref().filter(|_| manifest.increment.is_some());
            let before = link.map(|link| link.namespaces.as_slice()).unwrap_or_default();
            let (rate_limit, file_bytes) = (&self.rate_limit, self.options.file_bytes);
            let copier = NamespaceCopier { holds, rate_limit, file_bytes };
            manifest.set_namespaces(copier.back_up(before, leases).await?);
        }
        Ok(())
    }

    /// Reads the end of the chain, and checks that its newest backup can be restored. The backups up to `known`, an
    /// earlier result, are not checked again.
    pub(super) async fn tip(&self, known: &Tip) -> Result<Tip, BackupError> {
        let numbers = self.repository.numbers().await?;
        let mut tip = Tip { number: numbers.last().copied().unwrap_or(0), ..Tip::default() };
        for number in numbers.into_iter().rev() {
            match self.repository.manifest_and_hash(number).await {
                Ok((manifest, sha256)) => {
                    self.check_source(&manifest)?;
                    tip.link = Some(Link::new(&manifest, sha256));
                    break;
                }
                // A damaged backup is a reason to take a full one.
                Err(error) if error.is_defect() => tip.defect = tip.defect.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        let Ok(&Link { full, number, .. }) = tip.base() else { return Ok(tip) };
        let checked = known.base().ok().filter(|link| link.full == full && link.number <= number);
        let first = checked.map_or(full, |link| link.number);
        tip.full_ts = known.full_ts;
        let mut walk = Walk::new(self.repository, first..=number).with_presence();
        loop {
            match walk.next().await {
                Ok(Some(manifest)) if manifest.increment.is_none() => tip.full_ts = manifest.ts(),
                Ok(Some(_)) => {}
                Ok(None) => return Ok(tip),
                Err(error) if error.is_defect() => return Ok(Tip { defect: Some(error), ..tip }),
                Err(error) => return Err(error),
            }
        }
    }

    /// Checks that a backup of the chain belongs to this cluster and these spans.
    fn check_source(&self, last: &Manifest) -> Result<(), BackupError> {
        let why = if last.cluster_id != self.cluster_id {
            format!("of cluster {}, and this is cluster {}", last.cluster_id, self.cluster_id)
        } else if last.spans != self.spans {
            format!("of {}, not of {}", spans::describe(&last.spans), spans::describe(&self.spans))
        } else {
            return Ok(());
        };
        Err(BackupError::OtherSource(format!("the location holds backups {why}")))
    }

    /// The manifest of the next backup, as a full one without data.
    pub(super) fn manifest(
        &self,
        tip: &Tip,
        run: &Run<'_>,
        ts: Timestamp,
    ) -> Result<Manifest, BackupError> {
        if tip.number == names::NUMBER_MAX {
            let why = "it has a file with the highest possible number";
            return Err(BackupError::damaged(names::CHAIN, why));
        }
        Ok(Manifest {
            format: FULL_FORMAT,
            number: tip.number + 1,
            cluster_id: self.cluster_id,
            timestamp: ts.get(),
            run: run.name.clone(),
            spans: self.spans.clone(),
            settings: BTreeMap::new(),
            parts: Vec::new(),
            cursor: None,
            increment: None,
            namespaces: Vec::new(),
        })
    }

    /// The cluster's settings; none if the user may not read them. A restore only compares them with its target's.
    pub(super) async fn settings(&self) -> Result<BTreeMap<String, String>, BackupError> {
        let admin = self.cluster.client.admin();
        let settings = match self.cluster.retry(|| admin.config("", None)).await {
            Err(error) if error.is_denied() => {
                tracing::info!(%error, "the backup does not record the cluster's settings");
                Vec::new()
            }
            settings => settings?,
        };
        Ok(settings.into_iter().map(|setting| (setting.key, setting.value)).collect())
    }

    /// A backup of a partial restore would look complete.
    pub(super) async fn refuse_unfinished_restore(&self, ts: Timestamp) -> Result<(), BackupError> {
        let snapshot = self.cluster.client.snapshot(ts);
        let record = match self.cluster.retry(|| snapshot.get(RESTORE_KEY)).await {
            Ok(value) => value.map(|value| UnfinishedRestore::decode(&value)),
            Err(error) if error.is_denied() => {
                tracing::warn!(%error, "cannot check for an unfinished restore");
                None
            }
            Err(error) => return Err(self.cluster.read_failure(ts, error).await),
        };
        match record {
            Some(restore) if restore.overlaps(&self.spans) => {
                Err(BackupError::Unfinished(restore.to_string()))
            }
            _ => Ok(()),
        }
    }
}
