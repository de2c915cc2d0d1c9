//! Installing a received snapshot: in one batch if it is in memory, or in the background if it is staged.

use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, WriteBatch};
use tokio::sync::oneshot;

use crate::apply::{Applier, Done, Job, merge};
use crate::context::events::RangeChange;
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::format::tombstone;
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::snapshot::installation::{Installation, Source};
use crate::snapshot::{RangeSnapshot, SnapshotData};

/// Replaces the local data of a range with a snapshot, and reports to `done`. Only the apply task calls this. It does
/// not wait for the data of a staged snapshot.
pub(crate) fn install(
    applier: &Arc<Applier>,
    replica: &Arc<Replica>,
    applied: AppliedRecord,
    snapshot: RangeSnapshot,
    done: Done,
) {
    let ended = match replace(applier, replica, applied, snapshot) {
        Ok(Some(installation)) => return install_staged(applier, replica, installation, done),
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    let _ = done.send(ended);
}

/// Finishes an installation whose staged data is in place. Only the apply task calls this.
pub(crate) fn end_installation(
    applier: &Arc<Applier>,
    replica: &Arc<Replica>,
    installation: Installation,
) -> Result<(), RaftError> {
    let mut batch = WriteBatch::new();
    installation.end(&mut batch);
    let written = applier.context.engine.write(&batch);
    if written.is_ok() {
        publish(applier, replica, installation);
    }
    replica.installation_ended(written.is_ok());
    Ok(written?)
}

fn may_replace(
    applier: &Applier,
    replica: &Arc<Replica>,
    descriptor: &RangeDescriptor,
) -> Result<(), RaftError> {
    let range = replica.range_id();
    let refuse = |why: &str| RaftError::Refused { range, why: why.to_owned() };
    if descriptor.epoch.is_behind(&replica.descriptor().epoch) {
        return Err(refuse("the snapshot is older than the replica"));
    }
    if descriptor.replica(replica.replica_id()).is_none() {
        return Err(refuse("the snapshot predates this replica's membership"));
    }
    applier.registry.check_overlap(descriptor).map_err(refuse)?;
    if !applier.registry.contains(replica) {
        return Err(refuse("the replica was replaced in the meantime"));
    }
    Ok(())
}

/// Deletes the rows of the `replaced` ranges that lie outside of `new`, and with `inside` also all rows within it.
fn delete_old(
    replaced: &[Arc<RangeDescriptor>],
    new: &RangeDescriptor,
    inside: bool,
) -> WriteBatch {
    let (mut batch, new) = (WriteBatch::new(), data_spans(new));
    if mutant!("snapshot-over-old-data") {
        return batch;
    }
    for (cf, old) in replaced.iter().flat_map(|range| data_spans(range)) {
        let Some((_, new)) = new.iter().find(|(of, _)| *of == cf) else {
            batch.delete_range(cf, old);
            continue;
        };
        let below = (!new.start.is_empty()).then(|| KeyRange::new("", new.start.clone()));
        let above = (!new.end.is_empty()).then(|| KeyRange::new(new.end.clone(), ""));
        for outside in below.iter().chain(&above).filter(|outside| outside.overlaps(&old)) {
            batch.delete_range(cf, outside.intersection(&old));
        }
    }
    if inside {
        new.into_iter().for_each(|(cf, span)| batch.delete_range(cf, span));
    }
    batch
}

/// Writes an in-memory snapshot in one batch. For a staged one, begins the installation and returns it.
fn replace(
    applier: &Arc<Applier>,
    replica: &Arc<Replica>,
    applied: AppliedRecord,
    snapshot: RangeSnapshot,
) -> Result<Option<Installation>, RaftError> {
    let (range, old) = (replica.range_id(), replica.descriptor());
    let RangeSnapshot { descriptor, merging, safe_point, destroyed, data } = snapshot;
    may_replace(applier, replica, &descriptor)?;
    let mut replaced = Vec::from_iter(replica.is_initialised().then(|| old.clone()));
    let absorbed = applier.registry.merged_into(&descriptor);
    // The merged range may have been split again on other stores.
    replaced.extend(absorbed.iter().map(|source| source.descriptor()));
    // An installation deletes the rows inside its own span later, off the apply task.
    let mut batch = delete_old(&replaced, &descriptor, matches!(data, SnapshotData::Received(_)));
    for source in &absorbed {
        tombstone::write_tombstone(&mut batch, source.range_id(), source.replica_id());
    }
    let mut applied = AppliedRecord { merging, safe_point, destroyed, ..applied };
    if mutant!("snapshot-keeps-members") && replica.is_initialised() {
        applied.members = replica.applied_record().members;
    }
    replica.applied().raise_safe_point(applied.safe_point);
    // A follower read can see the new rows before they are published.
    replica.history_state().note_destroyed(&applied.destroyed);
    let record = ReplicaRecord { id: replica.replica_id(), initialised: true, descriptor };
    let (installation, is_whole) = match data {
        SnapshotData::Local(_) => return Ok(None),
        SnapshotData::Received(puts) => {
            batch.append(puts);
            let installation = Installation { source: Source::Batch, record, applied };
            installation.end(&mut batch);
            (installation, true)
        }
        SnapshotData::Staged(staging) => {
            let why = "the snapshot's files are incomplete";
            let files = staging.take().ok_or(RaftError::Refused { range, why: why.into() })?;
            let installation = Installation { source: Source::Files(files), record, applied };
            installation.begin(&mut batch, &old);
            (installation, false)
        }
    };
    applier.context.journal.invalidate();
    applier.context.engine.write(&batch)?;
    absorbed.iter().for_each(|source| merge::retire_source(applier, source, range));
    let rest = match is_whole {
        true => {
            publish(applier, replica, installation);
            None
        }
        false => {
            replica.installation_began(&installation.record.descriptor);
            Some(installation)
        }
    };
    // A source that has not applied everything up to its freeze cannot know the outcome of its proposals.
    let lost = || ProposalOutcome::Lost("a snapshot of the merge target replaced this range");
    absorbed.iter().for_each(|source| source.end_absorbed(lost()));
    Ok(rest)
}

/// Publishes an installed snapshot.
fn publish(applier: &Arc<Applier>, replica: &Arc<Replica>, installation: Installation) {
    let Installation { record, applied, .. } = installation;
    applier.context.metrics.snapshots_installed.inc();
    if !mutant!("journal-ignores-snapshots") {
        replica.history_state().note_arrival(applier.context.journal.invalidate());
    }
    replica.history_state().note_destroyed(&applied.destroyed);
    if let Some(at) = applied.position {
        replica.proposals().pending().lose(at.term, "a snapshot replaced the log");
        let change = RangeChange::Snapshot { term: at.term, index: at.index };
        applier.context.events.record(replica.range_id(), change);
    }
    let descriptor = Arc::new(record.descriptor);
    if replica.range_id() != RangeId::PLACEMENT {
        applier.registry.route(descriptor.clone());
    }
    replica.publish(applied, Some(descriptor));
    applier.context.observer.range_changed(replica.descriptor());
}

/// Puts a staged snapshot in place in the background, and then has the apply task finish the installation.
fn install_staged(
    applier: &Arc<Applier>,
    replica: &Arc<Replica>,
    installation: Installation,
    done: Done,
) {
    let (applier, replica) = (applier.clone(), replica.clone());
    replica.context().runtime.clone().spawn(Box::pin(async move {
        let ended = complete(&applier, &replica, &installation).await;
        let is_whole = ended.is_ok();
        let _ = done.send(ended);
        if is_whole && let Err(error) = installation.remove_files(&applier.context).await {
            error.log(replica.range_id(), "the next start will delete the files of a snapshot");
        }
    }));
}

async fn complete(
    applier: &Applier,
    replica: &Arc<Replica>,
    installation: &Installation,
) -> Result<(), RaftError> {
    let (done, ended) = oneshot::channel();
    let submitted = async {
        installation.put_in_place(&applier.context).await?;
        let (replica, installation) = (replica.clone(), installation.clone());
        applier.submit_apply(Job::Installed { replica, installation, done }).await
    };
    submitted.await.inspect_err(|_| replica.installation_ended(false))?;
    ended.await.map_err(|_| RaftError::Shutdown)?
}

impl Applier {
    /// Keeps the range of an installation that failed at start-up out of service.
    pub(crate) fn mark_stalled(&self, installation: &Installation) {
        if let Some(replica) = self.resume_installation(installation) {
            replica.installation_ended(false);
        }
    }

    /// Resumes an installation that lacked disk space at start-up, once there is enough.
    pub(crate) fn install_when_space_allows(self: &Arc<Self>, installation: Installation) {
        let Some(replica) = self.resume_installation(&installation) else { return };
        replica.applied().raise_safe_point(installation.applied.safe_point);
        let applier = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let range = replica.range_id();
            if let Err(error) = complete(&applier, &replica, &installation).await
                && !applier.context.is_stopping()
            {
                tracing::error!(%range, %error, "cannot install a snapshot: the range is out of service");
            }
        }));
    }

    /// Registers an installation that an earlier incarnation began, and returns its replica.
    fn resume_installation(&self, installation: &Installation) -> Option<Arc<Replica>> {
        // New snapshots must be staged under other ids.
        self.context.skip_numbers_through(installation.staged_id());
        let replica = self.registry.replica(installation.range())?;
        replica.installation_began(&installation.record.descriptor);
        Some(replica)
    }
}
