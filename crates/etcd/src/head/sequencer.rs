//! The sequencer: the one task that writes a namespace's keys, leases and state. It has one batch in flight at a time.
//!
//! It works in *runs*. A run starts with an empty write, after which every earlier proposal is applied or never will be.
//! It ends with the leader's term, or with a write whose outcome is unknown. So no revision is given out twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_kv::maintenance::write_rate;
use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_namespace::{Commit, Draft, Failure, FailureKind, LeaseEvent, State, Stop};
use cribwork_types::namespace::Name;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{RuntimeExt, WriteBatch, mutant};
use parking_lot::Mutex;

use super::batch::Batch;
use super::context::Context;
use super::leases::{Due, Leases};
use super::queue::{Job, Queue, Work};
use super::upkeep::{EXPIRY_PERIOD_MAX, Upkeep};
use crate::errors::{no_leader, of_raft, of_stop};
use crate::hub::Hub;

/// Interval at which an idle sequencer checks that its store still leads.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// After this time without a write, followers get what is deferred for them. One that then loses its quorum has applied
/// all that was acknowledged.
const FLUSH_AFTER: Duration = Duration::from_millis(50);
/// A leader that serves completes a batch for the expiry of history more often than this.
const BATCH_GAP_MAX: Duration = EXPIRY_PERIOD_MAX.saturating_mul(2);
/// The pause after a failure.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// The engine's write pressure is sampled after this many bytes.
const PACED_BYTES: usize = 256 << 10;
/// The longest pause for which the sequencer waits for compactions.
const PACE_MAX: Duration = Duration::from_secs(1);

/// How long a namespace has no sequencer after a panic. Its leases do not expire meanwhile.
const PANIC_PAUSE: Duration = Duration::from_secs(1);

/// The sequencers of a store.
pub(super) struct Sequencers {
    context: Arc<Context>,
    running: Mutex<BTreeMap<Name, Arc<Sequencer>>>,
}

impl Sequencers {
    pub(super) fn start(context: Arc<Context>) -> Arc<Self> {
        let sequencers = Arc::new(Self { context, running: Mutex::default() });
        let all = sequencers.clone();
        sequencers.context.parts.spawn(async move {
            let parts = &all.context.parts;
            loop {
                for replica in
                    parts.elections.take().await.into_iter().flat_map(|id| parts.multi.replica(id))
                {
                    Name::of_head(&replica.descriptor().span.start)
                        .inspect(|name| drop(all.of(name)));
                }
            }
        });
        sequencers
    }

    /// The sequencer of a namespace, which is started if necessary. It ends when this store does not lead the head.
    pub(super) fn of(self: &Arc<Self>, name: &Name) -> Arc<Sequencer> {
        let mut running = self.running.lock();
        if let Some(sequencer) = running.get(name) {
            return sequencer.clone();
        }
        let sequencer = Arc::new(Sequencer {
            context: self.context.clone(),
            name: name.clone(),
            hub: self.context.hubs.of(name),
            queue: Queue::default(),
            leases: Leases::default(),
            state: Mutex::default(),
        });
        running.insert(name.clone(), sequencer.clone());
        let (all, failed) = (self.clone(), sequencer.clone());
        let driving = Box::pin(self.clone().drive(sequencer.clone()));
        self.context
            .parts
            .spawn_request(cribwork_types::on_panic(driving, move || all.discard(&failed)));
        sequencer
    }

    /// Removes a sequencer that has panicked, perhaps because of one request. A new one starts after a pause, or for the next request.
    fn discard(&self, sequencer: &Sequencer) {
        self.running.lock().remove(&sequencer.name);
        sequencer.leases.clear();
        sequencer.queue.refuse_all(&no_leader("its sequencer has failed"), true);
        let Some(head) = self.context.head(&sequencer.name).map(|it| it.range_id()) else { return };
        let parts = self.context.parts.clone();
        self.context.parts.spawn(async move {
            parts.runtime.sleep(PANIC_PAUSE).await;
            parts.elections.won(head);
        });
    }

    async fn drive(self: Arc<Self>, sequencer: Arc<Sequencer>) {
        while let Some(replica) = self.leader_or_remove(&sequencer) {
            let ended = sequencer.run(&replica).await;
            sequencer.leases.clear();
            if let Err(failure) = ended {
                tracing::debug!(namespace = %sequencer.name, why = failure.detail, "a sequencer's run ended");
                let failure = if failure.kind == FailureKind::Storage {
                    failure
                } else {
                    no_leader(failure.detail)
                };
                sequencer.queue.refuse_all(&failure, false);
                self.context.parts.runtime.sleep(FAILURE_PAUSE).await;
            }
        }
        sequencer.queue.refuse_all(&no_leader("this store no longer leads the head"), true);
    }

    /// Checks under the lock, so that an election either finds the sequencer running or starts a new one.
    fn leader_or_remove(&self, sequencer: &Sequencer) -> Option<Arc<Replica>> {
        let mut running = self.running.lock();
        let replica = self.context.head(&sequencer.name).filter(|replica| replica.leads());
        if replica.is_none() {
            running.remove(&sequencer.name);
        }
        replica
    }
}

pub(super) struct Sequencer {
    context: Arc<Context>,
    name: Name,
    pub(super) hub: Arc<Hub>,
    pub(super) queue: Queue,
    pub(super) leases: Leases,
    /// As of the last applied batch.
    state: Mutex<State>,
}

/// The leadership under which a run writes.
#[derive(Clone, Copy)]
struct Run<'r> {
    replica: &'r Arc<Replica>,
    term: u64,
}

impl Run<'_> {
    fn check(&self, view: ReadHandle) -> Result<ReadHandle, Failure> {
        if view.token.term() == self.term { Ok(view) } else { Err(no_leader("the term has ended")) }
    }

    async fn view(&self) -> Result<ReadHandle, Failure> {
        self.check(self.replica.evaluate().await.map_err(of_raft)?)
    }
}

impl Sequencer {
    async fn run(&self, replica: &Arc<Replica>) -> Result<(), Failure> {
        let token = replica.token().await.map_err(of_raft)?;
        replica.propose(&token, WriteBatch::new()).await.map_err(of_raft)?;
        let run = Run { replica, term: token.term() };
        self.recover(run).await?;
        let Self { context, name, queue, leases, state, .. } = self;
        let upkeep = Upkeep { context, name, replica, queue, leases, state };
        tokio::select! {
            biased;
            ended = self.write_batches(run) => ended,
            () = upkeep.run() => Ok(()),
        }
    }

    /// Undoes a partly written revision, adopts the namespace after a loss of quorum, and starts the leases.
    async fn recover(&self, run: Run<'_>) -> Result<(), Failure> {
        loop {
            let view = run.view().await?;
            let step = |mut draft: Draft| {
                let mut leases = Vec::new();
                if draft.state().is_staged && !mutant!("etcd-staged-kept") {
                    draft.unstage()?;
                } else if draft.is_from_former_cluster() {
                    draft.adopt()?;
                } else if draft.state().importing.is_empty() {
                    draft.each_lease(0, |id, lease| {
                        leases.push((id, lease));
                        true
                    })?;
                }
                Ok::<_, Stop>((draft.commit(), leases))
            };
            let (mut commit, leases) =
                self.context.on_pool(&self.name, &view, step).await.map_err(of_stop)?;
            if commit.entries.is_empty() {
                self.hub.accounts.observe(commit.state.accounts_version);
                self.leases.load(run.term, leases, self.context.now());
                self.hub.observe(commit.after, run.term);
                self.hub.append(commit.after, commit.after, Vec::new());
                *self.state.lock() = commit.state;
                return Ok(());
            }
            self.write(run, &view, &mut commit).await?;
        }
    }

    /// Returns `Ok` when an import begins or ends, after which the leases and the hub must start over.
    async fn write_batches(&self, run: Run<'_>) -> Result<(), Failure> {
        let (runtime, mut unpaced) = (&self.context.parts.runtime, 0);
        let is_importing = || !self.state.lock().importing.is_empty();
        let was_importing = is_importing();
        let (mut flush_at, mut written_at) = (None::<Duration>, None);
        while is_importing() == was_importing {
            if flush_at.take_if(|at| *at <= runtime.now()).is_some() {
                run.replica.flush_followers();
            }
            if self.queue.is_empty() && !self.leases.has_due() {
                let idle = flush_at.map_or(IDLE_PERIOD, |at| at.saturating_sub(runtime.now()));
                _ = runtime.timeout(idle, self.queue.filled.notified()).await;
                if !run.replica.leads() || run.replica.leader().term != run.term {
                    return Err(no_leader("the term has ended"));
                }
                continue;
            }
            // Lets the other requests that have arrived join the batch.
            tokio::task::yield_now().await;
            let bytes = self.write_batch(run, was_importing, &mut written_at).await?;
            unpaced += bytes;
            if unpaced >= PACED_BYTES {
                let bytes = std::mem::take(&mut unpaced) as f64;
                if let Some(rate) = write_rate(self.context.parts.multi.write_pressure()) {
                    runtime.sleep(Duration::from_secs_f64(bytes / rate).min(PACE_MAX)).await;
                }
            }
            if bytes > 0 {
                flush_at = Some(runtime.now() + FLUSH_AFTER);
            }
        }
        Ok(())
    }

    /// Evaluates, writes and answers one batch. Returns its size, or why the run must end. `written_at` is when the
    /// run's last batch succeeded.
    async fn write_batch(
        &self,
        run: Run<'_>,
        is_importing: bool,
        written_at: &mut Option<Duration>,
    ) -> Result<usize, Failure> {
        let (context, view) = (&self.context, run.view().await?);
        let mut batch = Batch::open(context, &self.name, &view).await?;
        let follows_outage = written_at.is_none_or(|at| context.now() > at + BATCH_GAP_MAX);
        let extension =
            (follows_outage && !mutant!("etcd-outage-ends-holds")).then_some(Work::ExtendHolds);
        let due = self.leases.take_due().into_iter().map(Work::Lease);
        batch.left.extend(extension.into_iter().chain(due).map(Job::own));
        let taken = context.now();
        self.queue.take(&mut batch.left, taken);
        let Batch { draft, left, results } = batch.evaluate(context).await;
        self.queue.put_back(left);
        let (bytes, mut commit) = (draft.written_bytes(), draft.commit());
        let is_staged = commit.entries.len() > 1;
        let evaluation = taken..context.now();
        self.leases.proposing(&commit.lease_events);
        if let Err(failure) = self.write(run, &view, &mut commit).await {
            for (job, result) in results {
                let failure =
                    if result.is_ok() { failure.clone() } else { no_leader(&failure.detail) };
                job.finish(Err(failure.into()));
            }
            let is_open = failure.kind == FailureKind::Undetermined && !mutant!("etcd-unsettled");
            if is_open || is_staged {
                return Err(failure);
            }
            // The run goes on, because a new one would extend all leases at every split.
            context.parts.runtime.sleep(FAILURE_PAUSE).await;
            return Ok(0);
        }
        *written_at = Some(evaluation.start);
        let Commit { after, state, changes, lease_events, .. } = commit;
        self.hub.accounts.observe(state.accounts_version);
        // The revisions that an import skips must reach the hub as a gap, which makes watchers check for a compaction.
        if !is_importing && (state.importing.is_empty() || mutant!("etcd-clear-unnoticed")) {
            self.leases.applied(&lease_events, context.now());
            self.hub.append(after, state.revision, changes);
            context.parts.metrics.revisions.inc_by((state.revision - after) as u64);
        }
        *self.state.lock() = state;
        *self.hub.traffic.last_evaluation.lock() = evaluation;
        let mut ended = Ok(bytes);
        for (job, result) in results {
            match (&job.work, &result) {
                (Work::Lease(Due::Expiry(id)), Ok(_))
                    if lease_events.contains(&LeaseEvent::Ended(*id)) =>
                {
                    context.parts.metrics.expired_leases.inc();
                }
                (Work::Lease(_), Err(Stop::Failed(failure))) => ended = Err(failure.clone()),
                _ => {}
            }
            job.finish(
                result.map(|answer| cribwork_namespace::Answer { term: run.term, ..answer }),
            );
        }
        ended
    }

    /// Applies the entries of `commit`. If there are none, it confirms the leadership, which evaluation does not.
    async fn write(
        &self,
        run: Run<'_>,
        view: &ReadHandle,
        commit: &mut Commit,
    ) -> Result<(), Failure> {
        let Some(last) = commit.entries.pop() else {
            if !mutant!("etcd-unconfirmed-batch") {
                run.check(run.replica.read().await.map_err(no_leader)?)?;
            }
            return Ok(());
        };
        let runtime = &*self.context.parts.runtime;
        for entry in std::mem::take(&mut commit.entries) {
            // Without the last entry, nothing takes effect.
            run.replica.propose(&view.token, entry).await.map_err(no_leader)?;
            hold_up(Quirk::HeldWrite, runtime).await;
        }
        hold_up(Quirk::HeldWrite, runtime).await;
        run.replica.propose(&view.token, last).await.map_err(of_raft)?;
        self.context.parts.metrics.batches.inc();
        Ok(())
    }
}
