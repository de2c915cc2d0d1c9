//! What all backups of one command share, and the end of the chain that they extend.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};

use cribwork_client::Client;
use cribwork_types::{KeyRange, Timestamp};

use super::holds::Holds;
use super::keyspaces;
use super::namespaces::{Leases, NamespaceCopier, omissions};
use super::options::{CreateOptions, FullReason};
use super::run::Run;
use crate::chain::{Link, Walk};
use crate::cluster::namespaces::{Namespaces, namespaces, visible};
use crate::cluster::{Cluster, RESTORE_KEY, UnfinishedRestore};
use crate::error::{BackupError, Refusal};
use crate::format::{
    Details, FULL_FORMAT, MANIFEST_BYTES_MAX, Manifest, Omission, Stored, names, spans,
};
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

/// The limit of the spans in a manifest.
const SPANS_BYTES_MAX: u64 = MANIFEST_BYTES_MAX / 2;

pub(super) struct Job<'j> {
    pub(super) repository: &'j Repository,
    pub(super) options: &'j CreateOptions,
    pub(super) cluster: Cluster,
    pub(super) namespaces: Arc<dyn Namespaces>,
    pub(super) cluster_id: u64,
    /// Normalized.
    pub(super) spans: Vec<KeyRange>,
    /// The job reads the keys of keyspaces.
    pub(super) has_keyspaces: bool,
    pub(super) rate_limit: RateLimit,
    /// `follow` checks for a restore at every increment, but warns only once if it may not.
    denial_warning: Once,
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
    /// True if the newest backup has other recipients. An increment on top of it would need both keys.
    pub(super) has_other_key: bool,
}

impl Tip {
    /// The backup that an increment would continue, or why there is none.
    pub(super) fn base(&self) -> Result<&Link, FullReason> {
        match (&self.defect, &self.link) {
            (Some(defect), _) => Err(FullReason::Damaged(defect.to_string())),
            (None, _) if self.has_other_key => Err(FullReason::Requested),
            (None, link) => link.as_ref().ok_or(FullReason::First),
        }
    }

    /// Moves on to a manifest that has been written.
    pub(super) fn advance(&mut self, manifest: &Manifest, details: &Details, sha256: String) {
        let full_ts = if manifest.increment.is_none() { manifest.ts() } else { self.full_ts };
        let link = Some(Link::new(manifest, details, sha256));
        *self = Self { number: manifest.number, link, full_ts, defect: None, has_other_key: false };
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
        // All else in a manifest is small, or goes into its index files.
        if spans.iter().map(spans::encoded_bytes).sum::<u64>() > SPANS_BYTES_MAX {
            return Err(BackupError::TooLarge);
        }
        let cluster_id = cluster.retry(|| client.cluster_id()).await?.get();
        let has_keyspaces = keyspaces::are_included(&cluster, &spans).await?;
        let cluster =
            Cluster { client: cluster.client.with_all_keyspaces(has_keyspaces)?, ..cluster };
        let rate_limit = RateLimit::new(repository.runtime.clone(), options.bytes_per_second);
        let namespaces = namespaces(client, &repository.runtime);
        Ok(Self {
            repository,
            options,
            cluster,
            namespaces,
            cluster_id,
            spans,
            has_keyspaces,
            rate_limit,
            denial_warning: Once::new(),
        })
    }

    /// A chain of all keys also includes the etcd namespaces and the security policy.
    pub(super) fn has_all_keys(&self) -> bool {
        self.spans == [KeyRange::all()]
    }

    /// Writes the namespaces of the backup after `tip`, and adds them to its manifest. Returns those left out.
    pub(super) async fn add_namespaces(
        &self,
        tip: &Tip,
        holds: &Holds<'_>,
        manifest: &mut Manifest,
        leases: Leases,
    ) -> Result<Vec<Omission>, BackupError> {
        if !self.has_all_keys() {
            return Ok(Vec::new());
        }
        let link = tip.link.as_ref().filter(|_| manifest.increment.is_some());
        let before = link.map(|link| link.namespaces.as_slice()).unwrap_or_default();
        let (listed, hidden) = visible(&*self.namespaces).await?;
        let omitted = omissions(&self.cluster, &listed, hidden).await?;
        let (rate_limit, file_bytes) = (&self.rate_limit, self.options.file_bytes);
        let copier = NamespaceCopier { holds, rate_limit, file_bytes };
        manifest.set_namespaces(copier.back_up(listed, before, leases).await?);
        Ok(omitted)
    }

    /// Reads the end of the chain, and checks that its newest backup can be restored. The backups up to `known`, an
    /// earlier result, are not checked again.
    pub(super) async fn tip(&self, known: &Tip) -> Result<Tip, BackupError> {
        let numbers = self.repository.numbers().await?;
        let mut tip = Tip { number: numbers.last().copied().unwrap_or(0), ..Tip::default() };
        for number in numbers.into_iter().rev() {
            match self.repository.stored(number).await {
                Ok(Stored { manifest, details, sha256, .. }) => {
                    tip.has_other_key = self.has_other_key(&manifest, &details)?;
                    self.check_source(&manifest, &details, tip.has_other_key).await?;
                    tip.link = Some(Link::new(&manifest, &details, sha256));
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

    /// True if `last` is encrypted differently from what this job writes. A forgotten option must not end encryption.
    fn has_other_key(&self, last: &Manifest, details: &Details) -> Result<bool, BackupError> {
        let keys = &self.repository.keys;
        match &details.encryption {
            Some(_) if !keys.encrypts() => Err(Refusal::PLAINTEXT.error(
                "the location holds encrypted backups, and no recipient is given".to_owned(),
            )),
            Some(it) => Ok(it.recipients_tag != keys.tag(&last.run, &[])),
            None => Ok(keys.encrypts()),
        }
    }

    /// Checks that a backup of the chain belongs to this cluster and these spans.
    async fn check_source(
        &self,
        last: &Manifest,
        details: &Details,
        has_other_key: bool,
    ) -> Result<(), BackupError> {
        // Under other recipients the tag says nothing, but the chain's cursor has the same spans.
        let mut known = (!last.is_locked()).then(|| last.spans.clone());
        if let Some(cursor) = last.cursor.as_ref().filter(|_| has_other_key && known.is_none()) {
            known = self.find_cursor(cursor).await?.map(|cursor| cursor.spans);
        }
        let hides_other_spans = details.encryption.as_ref().is_some_and(|it| {
            let tag = self.repository.keys.tag(&last.run, &self.spans);
            it.all_keys != self.has_all_keys() || (!has_other_key && it.spans_tag != tag)
        });
        let why = if last.cluster_id != self.cluster_id {
            format!("of cluster {}, and this is cluster {}", last.cluster_id, self.cluster_id)
        } else if hides_other_spans {
            format!("of other keys than {}", spans::describe(&self.spans))
        } else if let Some(known) = known.filter(|it| *it != self.spans) {
            format!("of {}, not of {}", spans::describe(&known), spans::describe(&self.spans))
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

    /// A backup of a partial restore would look complete.
    pub(super) async fn refuse_unfinished_restore(&self, ts: Timestamp) -> Result<(), BackupError> {
        let snapshot = self.cluster.client.snapshot(ts);
        let record = match self.cluster.retry(|| snapshot.get(RESTORE_KEY)).await {
            Ok(value) => value.map(|value| UnfinishedRestore::decode(&value)),
            Err(error) if error.is_denied() => {
                let warn = || tracing::warn!(%error, "cannot check for an unfinished restore");
                self.denial_warning.call_once(warn);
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
