//! The apply loop: takes the committed entries of all groups, and writes them together as one apply batch.
//!
//! Invariants:
//! * An entry's data, its applied index and the range's new state are in one write, so after a crash a replica is
//!   exactly at some applied index.
//! * Only a batch of plain writes may wait in the engine's buffer, or be divided by range among threads. Any other is
//!   durable after the next sync.
//! * Entries are applied in log order, each once, and write only inside their range.
//! * Applying reads no clock, randomness or configuration: the same log gives the same bytes.
//! * A command takes effect only under the epoch and the leader that it was evaluated under.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;

use cribwork_engine::Engine;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{Cf, RangeDescriptor, RangeId, WriteBatch};
use tokio::sync::mpsc;

use crate::apply::mutants;
use crate::apply::{Applier, Committed, Done, Job, destroy, install, merge};
use crate::context::events::RangeChange;
use crate::error::RaftError;
use crate::format::command::{Body, Command, decode_payload};
use crate::format::initial_state::{InitialRole, InitialState, put_record};
use crate::format::keys::data_spans;
use crate::format::log_id::LogId;
use crate::format::records::{AppliedRecord, Payload, ReplicaRecord};
use crate::format::{conditional_delete, keys, tombstone};
use crate::machine::effect::{Effect, RangeState, SplitEffect};
use crate::machine::invariants::{check_bounds, check_order};
use crate::machine::outcome::{Applied, ProposalOutcome};
use crate::options::{APPLY_BATCH_BYTES_MAX, APPLY_QUEUE_MAX};
use crate::replica::Replica;

/// The initial capacity of an apply batch, in mutations.
const BATCH_MUTATIONS: usize = 64;

/// What is published for one replica once the apply batch is written.
struct Prepared {
    replica: Arc<Replica>,
    applied: AppliedRecord,
    descriptor: Option<Arc<RangeDescriptor>>,
    children: Vec<Child>,
    outcomes: Vec<(u64, Vec<ProposalOutcome>)>,
    /// Newest term among the entries.
    term: u64,
    entries: u64,
    /// The index of the last entry, if it requests a checksum.
    checksum: Option<u64>,
    /// The merge source, if the last entry commits a merge.
    absorbed: Option<Arc<Replica>>,
    /// True if the entries have only written rows of the range.
    only_writes: bool,
    /// Where its rows end in the apply batch.
    end: usize,
    /// None if more entries of the same job follow.
    done: Option<Done>,
}

/// A range that a split has created on this store.
struct Child {
    seed: InitialState,
    applied: AppliedRecord,
    /// The term in which it may start as leader, if its parent leads here.
    leads_in: Option<u64>,
}

/// Runs until [`Job::Stop`].
pub(crate) async fn run(applier: Arc<Applier>, mut jobs: mpsc::Receiver<Job>) {
    // `waiting` is the front of the queue.
    let (mut waiting, mut group) = (VecDeque::new(), Vec::new());
    loop {
        if waiting.is_empty() {
            let Some(first) = jobs.recv().await else { return };
            waiting.push_back(first);
        }
        // Yield once, so that other groups can submit their entries: fewer, larger writes.
        tokio::task::yield_now().await;
        wait_for_compaction(&applier, &mut jobs, &mut waiting).await;
        let begun = applier.context.runtime.now();
        applier.context.stages.apply.begin();
        group.extend(waiting.pop_front());
        let mut bytes = 0;
        while bytes < APPLY_BATCH_BYTES_MAX
            && !strikes(Quirk::SmallApplyRound)
            && let Some(job) = waiting.pop_front().or_else(|| jobs.try_recv().ok())
        {
            bytes += size_bytes(&job);
            group.push(job);
        }
        let stop = group.iter().any(|job| matches!(job, Job::Stop));
        apply_batch(&applier, group.drain(..));
        let took = applier.context.runtime.now().saturating_sub(begun);
        applier.context.stages.apply.end(took);
        applier.context.metrics.apply_busy_seconds.inc_by(took.as_secs_f64());
        applier.context.metrics.apply_seconds.0.observe(took.as_secs_f64());
        if stop {
            return;
        }
    }
}

/// Waits while compaction is far behind, and moves the jobs that arrive to `waiting`. The placement group's entries are
/// applied meanwhile: they are small, and all timestamps depend on them.
async fn wait_for_compaction(
    applier: &Arc<Applier>,
    jobs: &mut mpsc::Receiver<Job>,
    waiting: &mut VecDeque<Job>,
) {
    let context = &applier.context;
    let mut caught_up = pin!(context.writer.wait_for_compaction());
    if futures::poll!(&mut caught_up).is_ready() {
        return;
    }
    let begun = context.runtime.now();
    context.stages.compaction.begin();
    let sort = |job: Job, waiting: &mut VecDeque<Job>| match &job {
        Job::Entries { replica, .. }
            if replica.range_id() == RangeId::PLACEMENT && !mutant!("timestamps-wait-for-data") =>
        {
            apply_batch(applier, std::iter::once(job));
        }
        _ => waiting.push_back(job),
    };
    take(waiting).into_iter().for_each(|job| sort(job, waiting));
    loop {
        tokio::select! {
            biased;
            () = &mut caught_up => break,
            Some(job) = jobs.recv(), if waiting.len() < APPLY_QUEUE_MAX => sort(job, waiting),
        }
    }
    context.stages.compaction.end(context.runtime.now().saturating_sub(begun));
}

fn size_bytes(job: &Job) -> usize {
    match job {
        Job::Entries { entries, .. } => commands_bytes(entries),
        _ => 0,
    }
}

pub(crate) fn commands_bytes(entries: &[Committed]) -> usize {
    let bytes = |entry: &Committed| match &entry.payload {
        Payload::Commands(bytes) => bytes.len(),
        _ => 0,
    };
    entries.iter().map(bytes).sum()
}

fn apply_batch(applier: &Arc<Applier>, group: impl Iterator<Item = Job>) {
    let mut batch = WriteBatch { mutations: Vec::with_capacity(BATCH_MUTATIONS) };
    let (mut prepared, mut barriers) = (Vec::with_capacity(group.size_hint().0), Vec::new());
    // The first failed write of this apply batch.
    let mut written = Ok(());
    for job in group {
        match job {
            // openraft drains its queue after it has stopped. By then a later instance may have applied the same
            // entries and more, or the replica may be gone. Closing waits for a barrier in this queue, so nothing from
            // a closed instance is applied after it.
            Job::Entries { replica, log, done, .. } | Job::Install { replica, log, done, .. }
                if log.is_closed() && !mutant!("late-applies") =>
            {
                let why = "this instance of the replica is closed".to_owned();
                let _ = done.send(Err(RaftError::Fatal { range: replica.range_id(), why }));
            }
            Job::Entries { replica, entries, done, .. } => {
                let added =
                    apply_entries(applier, &replica, entries, done, &mut batch, &mut prepared);
                written = written.and(added);
            }
            Job::Barrier { done } => barriers.push(done),
            Job::Stop => {}
            Job::CreateUninitialised { host, descriptor, id, by } => {
                // An earlier job may create this very range.
                written = written.and(write(applier, take(&mut batch), take(&mut prepared)));
                applier.make_uninitialised(&host, &descriptor, id, by);
            }
            Job::Destroy { replica, done } => {
                written = written.and(write(applier, take(&mut batch), take(&mut prepared)));
                let _ = done.send(destroy::destroy(applier, &replica));
            }
            Job::Install { replica, applied, snapshot, done, .. } => {
                // A snapshot replaces the replica's state, so earlier jobs are written first.
                written = written.and(write(applier, take(&mut batch), take(&mut prepared)));
                install::install(applier, &replica, applied, *snapshot, done);
            }
            Job::Installed { replica, installation, done } => {
                written = written.and(write(applier, take(&mut batch), take(&mut prepared)));
                let _ = done.send(install::end_installation(applier, &replica, installation));
            }
        }
    }
    written = written.and(write(applier, batch, prepared));
    for done in barriers {
        let _ = done.send(written.clone());
    }
}

/// Adds entries to the apply batch. A checksum request forces a write, so that the store holds exactly the entries up
/// to it. So does a merge commit, after which nothing may be written for the source.
///
/// Returns an error only if such a write fails. `done` receives every error.
fn apply_entries(
    applier: &Arc<Applier>,
    replica: &Arc<Replica>,
    mut entries: Vec<Committed>,
    done: Done,
    batch: &mut WriteBatch,
    prepared: &mut Vec<Prepared>,
) -> Result<(), RaftError> {
    if replica.applied().absorbed_by().is_some() {
        // The range was merged away, and its instance is about to be closed.
        let _ = done.send(Ok(()));
        return Ok(());
    }
    if mutant!("apply-out-of-order") {
        entries.reverse();
    }
    replica.activity().note_written(commands_bytes(&entries));
    let (mut entries, mut done) = (entries.into_iter(), Some(done));
    while done.is_some() {
        let mut ready = match prepare(applier, replica.clone(), &mut entries, batch) {
            Ok(ready) => ready,
            Err(error) => {
                done.map(|done| done.send(Err(error)));
                return Ok(());
            }
        };
        if entries.len() == 0 {
            ready.done = done.take();
        }
        let (asked, absorbs) = (ready.checksum, ready.absorbed.is_some());
        prepared.push(ready);
        if let Some(index) = asked {
            applier.checker.expect(replica.range_id(), index);
        }
        if (asked.is_some() || absorbs)
            && let Err(error) = write(applier, take(batch), take(prepared))
        {
            done.map(|done| done.send(Err(error.clone())));
            return Err(error);
        }
        if let Some(index) = asked {
            applier.start_checksum(replica, index);
        }
    }
    Ok(())
}

/// Writes an apply batch and publishes it. An error has already been sent to the batch's submitters.
fn write(
    applier: &Arc<Applier>,
    batch: WriteBatch,
    prepared: Vec<Prepared>,
) -> Result<(), RaftError> {
    if prepared.is_empty() {
        return Ok(());
    }
    applier.context.metrics.apply_rounds.inc();
    let may_buffer = prepared.iter().all(|it| it.only_writes) || mutant!("range-state-buffered");
    let ends: Option<Vec<_>> = may_buffer.then(|| prepared.iter().map(|it| it.end).collect());
    if let Err(error) = applier.context.journal.write(&batch, ends.as_deref()) {
        tracing::error!(%error, "cannot write applied entries: this node stops serving");
        let failed = RaftError::Engine(error.to_string());
        for ready in prepared {
            ready.done.map(|done| done.send(Err(failed.clone())));
        }
        return Err(failed);
    }
    for ready in prepared {
        record_events(applier, &ready);
        publish(applier, ready);
    }
    if let Some(on_applied) = applier.context.on_applied.get() {
        on_applied(&batch);
    }
    Ok(())
}

/// Records the splits, merges and conf changes that the range's leader is about to publish.
fn record_events(applier: &Applier, ready: &Prepared) {
    let Some(now) = &ready.descriptor else { return };
    if !ready.replica.leadership().is_elected() {
        return;
    }
    let events = &applier.context.events;
    for child in &ready.children {
        events.record(now.id, RangeChange::Split(child.seed.record.descriptor.id));
    }
    if let Some(source) = &ready.absorbed {
        events.record(now.id, RangeChange::Merged(source.range_id()));
    }
    events.record_members(&ready.replica.descriptor(), now);
}

/// Publishes what was written: first the state, then the outcomes.
fn publish(applier: &Arc<Applier>, ready: Prepared) {
    let Prepared { replica, applied, descriptor, children, outcomes, term, entries, .. } = ready;
    let (absorbed, done) = (ready.absorbed, ready.done);
    applier.context.metrics.applied_entries.inc_by(entries);
    if let Some(descriptor) = descriptor {
        let before = replica.descriptor();
        let target = replica.range_id();
        absorbed.iter().for_each(|source| merge::retire_source(applier, source, target));
        // The placement group covers no keys, and the map ignores such a descriptor.
        applier.registry.route(descriptor.clone());
        replica.publish(applied, Some(descriptor));
        applier.context.observer.range_changed(replica.descriptor());
        applier.members_changed(&replica, &before);
        if let Some(source) = absorbed {
            // Proposals still pending at the source follow its freeze, so they had no effect.
            let now = replica.descriptor().as_ref().clone();
            source.end_absorbed(ProposalOutcome::StaleEpoch(Box::new(now)));
        }
    } else {
        replica.publish(applied, None);
    }
    let skipped = if mutant!("split-starts-last") { children.len().saturating_sub(1) } else { 0 };
    for child in children.into_iter().skip(skipped) {
        let Child { seed, applied, leads_in } = child;
        let leads = leads_in.is_some_and(|term| replica.leader().term == term);
        // Only the parent's leader may lead without an election.
        let first =
            seed.record.descriptor.replica(seed.leader).filter(|it| it.id != seed.record.id);
        let follows = first.and_then(|first| replica.leader_incarnation(seed.term, first.store));
        let begin = match (leads, follows) {
            (true, _) => InitialRole::Lead,
            (false, Some(incarnation)) => InitialRole::Follow(Some(incarnation)),
            (false, None) => InitialRole::Wait,
        };
        applier.registry.add_replica(replica.host(), &seed, applied, begin, Some(&replica));
    }
    for (number, outcomes) in outcomes {
        replica.proposals().pending().decide(number, outcomes);
    }
    replica.proposals().pending().supersede(term);
    done.map(|done| done.send(Ok(())));
}

/// The state of one replica while a run of its entries is applied.
struct Working<'a> {
    applier: &'a Applier,
    replica: &'a Arc<Replica>,
    state: RangeState,
    changed: bool,
    only_writes: bool,
    children: Vec<Child>,
    outcomes: Vec<(u64, Vec<ProposalOutcome>)>,
    checksum: Option<u64>,
    absorbed: Option<Arc<Replica>>,
}

/// Adds entries to `batch`, up to one that requests a checksum or commits a merge.
fn prepare(
    applier: &Applier,
    replica: Arc<Replica>,
    entries: &mut impl Iterator<Item = Committed>,
    batch: &mut WriteBatch,
) -> Result<Prepared, RaftError> {
    let mut working = Working {
        applier,
        replica: &replica,
        state: RangeState { descriptor: replica.descriptor(), applied: replica.applied_record() },
        changed: false,
        only_writes: true,
        children: Vec::new(),
        outcomes: Vec::new(),
        checksum: None,
        absorbed: None,
    };
    let (mut term, mut count) = (0, 0);
    let mark = batch.mutations.len();
    while (working.checksum.is_none() || mutant!("fingerprint-late"))
        && working.absorbed.is_none()
        && let Some(entry) = entries.next()
    {
        term = term.max(entry.position.term);
        count += 1;
        if let Err(error) = working.entry(entry, batch) {
            // If one entry cannot be applied, no entry of the run may take effect.
            batch.mutations.truncate(mark);
            return Err(error);
        }
    }
    replica.applied().raise_safe_point(working.state.applied.safe_point);
    replica.history_state().note_destroyed(&working.state.applied.destroyed);
    let range = replica.range_id();
    if !mutants::write_applied_apart(&*applier.context.engine, range, &working.state.applied) {
        batch.put(Cf::State, keys::applied(range), working.state.applied.encode());
    }
    let Working { state, changed, only_writes, children, outcomes, checksum, absorbed, .. } =
        working;
    let RangeState { descriptor, applied } = state;
    let descriptor = changed.then_some(descriptor);
    if let Some(descriptor) = &descriptor
        && !mutants::skips_descriptor(!children.is_empty())
    {
        let id = replica.replica_id();
        let descriptor = descriptor.as_ref().clone();
        let record = ReplicaRecord { id, initialised: true, descriptor };
        put_record(batch, &record);
    }
    Ok(Prepared {
        replica,
        applied,
        descriptor,
        children,
        outcomes,
        term,
        entries: count,
        checksum,
        absorbed,
        only_writes,
        end: batch.mutations.len(),
        done: None,
    })
}

impl Working<'_> {
    fn entry(&mut self, entry: Committed, batch: &mut WriteBatch) -> Result<(), RaftError> {
        check_order(self.state.applied.position, entry.position)
            .map_err(|why| self.violation(why))?;
        match entry.payload {
            Payload::Blank => {}
            Payload::Members(members) => {
                self.state.members(entry.position, members);
                (self.changed, self.only_writes) = (true, false);
            }
            Payload::Commands(bytes) => {
                let (id, commands) = decode_payload(bytes)?;
                let ours = id.incarnation == self.applier.context.incarnation;
                let mut outcomes = Vec::new();
                for command in commands {
                    let outcome = self.command(entry.position, command, batch)?;
                    if ours {
                        outcomes.push(outcome);
                    }
                }
                if ours {
                    self.outcomes.push((id.number, outcomes));
                }
            }
        }
        self.state.advance(entry.position);
        Ok(())
    }

    fn command(
        &mut self,
        position: LogId,
        command: Command,
        batch: &mut WriteBatch,
    ) -> Result<ProposalOutcome, RaftError> {
        if let Some(outcome) = mutants::skip_unknown(self.applier.context.options.store, &command) {
            return Ok(outcome);
        }
        self.only_writes &= matches!(command.body, Body::Write(_));
        match self.state.command(position, command) {
            Err(outcome) => return Ok(outcome),
            Ok(Effect::Write(_)) if mutants::skips_write(self.replica.replica_id(), position) => {}
            Ok(Effect::Write(write)) => {
                check_bounds(&self.state.descriptor, &write).map_err(|why| self.violation(why))?;
                self.replica.activity().note_deletions(&write);
                self.replica.history_state().note_write(&write);
                batch.append(write);
            }
            Ok(Effect::Split(split)) => return self.split(*split, batch),
            Ok(Effect::ConditionalDelete(rows)) => {
                let engine = &self.applier.context.engine;
                let gone =
                    conditional_delete::unchanged(&rows, batch, |cf, key| engine.get(cf, key))?;
                self.replica.activity().note_deletions(&gone);
                batch.append(gone);
            }
            Ok(Effect::Checksum) => self.checksum = Some(position.index),
            Ok(Effect::Changed) => self.changed = true,
            Ok(Effect::Absorbed(right)) => {
                let target = self.state.descriptor.id;
                self.absorbed = merge::tombstone_source(self.applier, target, &right, batch)?;
                if let Some(source) = &self.absorbed {
                    self.state.absorb_history(&source.applied_record());
                    if !mutant!("merge-forgets-commits") {
                        self.replica.history_state().inherit(source.history_state());
                    }
                }
                self.changed = true;
            }
            Ok(Effect::Nothing) => {}
        }
        Ok(ProposalOutcome::Applied(Applied { index: position.index }))
    }

    /// Stops the replica, and returns the error for its Raft instance.
    #[cold]
    fn violation(&self, why: String) -> RaftError {
        self.replica.stop_after_violation(&why);
        RaftError::Fatal { range: self.replica.range_id(), why }
    }

    fn split(
        &mut self,
        split: SplitEffect,
        batch: &mut WriteBatch,
    ) -> Result<ProposalOutcome, RaftError> {
        if let Some(child) = self.seed(&split, batch)? {
            self.children.push(child);
        }
        self.changed = true;
        Ok(ProposalOutcome::Split(Box::new((split.left, split.right))))
    }

    /// Writes the initial state of the right side's local replica, unless the replica exists. It may come from a
    /// snapshot that overtook the split, or be uninitialised. An uninitialised replica may be voting right now, so its
    /// state is not overwritten and it gets a snapshot.
    fn seed(
        &self,
        split: &SplitEffect,
        batch: &mut WriteBatch,
    ) -> Result<Option<Child>, RaftError> {
        let right = split.right.id;
        // The parent still covers the right side's keys, so no other replica holds them here.
        let delete_data = |batch: &mut WriteBatch| {
            for (cf, span) in data_spans(&split.right) {
                batch.delete_range(cf, span);
            }
        };
        if let Some(existing) = self.applier.registry.replica(right) {
            if !existing.is_initialised() {
                delete_data(batch);
            }
            return Ok(None);
        }
        let keep_vote = has_vote(self.applier.context.engine.as_ref(), right)?;
        let Some(seed) = split.seed(self.applier.context.options.store, keep_vote) else {
            return Ok(None);
        };
        let tombstoned = tombstone::read(self.applier.context.engine.as_ref(), right)?;
        if tombstoned.is_some_and(|gone| gone >= seed.record.id) {
            // This member was removed before this store applied the split that creates it.
            delete_data(batch);
            return Ok(None);
        }
        let applied = seed.write(batch);
        let leads = seed.record.id == seed.leader && self.replica.leadership().is_elected();
        Ok(Some(Child { seed, applied, leads_in: leads.then_some(split.term) }))
    }
}

fn has_vote(engine: &dyn Engine, range: RangeId) -> Result<bool, RaftError> {
    Ok(engine.get(Cf::Raft, &keys::vote(range))?.is_some())
}

#[cfg(test)]
mod tests;
