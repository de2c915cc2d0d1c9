//! The watchdog: samples the progress of the store's stages, and acts on the verdict of [`crate::stall::detector`].
//!
//! It has its own thread, and neither it nor the verdict needs the disk, a worker or the placement leader.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{RuntimeExt, StoreId};
use tokio::sync::mpsc;

use crate::context::StoreContext;
use crate::stall::condition::{Condition, STAGES, Stage, Stall};
use crate::stall::cpu::PROBE_LENGTH;
use crate::stall::detector::{Delay, Detector, Limits, PeerCondition, StepAge};
use crate::store::{MultiRaft, Node};

/// The pauses between samples, in turn. A fixed one could fall into step with the periods of a CPU quota, and hide it.
const PAUSES_MS: [u64; 5] = [113, 171, 137, 193, 129];
/// A stage is stuck after this many liveness timeouts without progress.
const STUCK_TIMEOUTS: u32 = 6;
/// The shortest time between two probes of the disk.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// While the log of any store takes longer than this, idle stores probe theirs, so that they can be compared.
const PROBED_DELAY_MIN: Duration = Duration::from_millis(100);

impl MultiRaft {
    /// This store's stall, if it has one.
    #[doc(hidden)]
    pub fn stall(&self) -> Option<Stall> {
        self.node.context.stages.condition().stall()
    }

    /// The stall that `store` reports in its heartbeats.
    #[doc(hidden)]
    pub fn stall_of(&self, store: StoreId) -> Option<Stall> {
        self.node.context.liveness.condition(store)?.stall()
    }

    /// True while this store is stuck and has left its work to the others, which treat it as down.
    #[doc(hidden)]
    pub fn is_withdrawn(&self) -> bool {
        self.node.context.stages.is_withdrawn()
    }

    /// For how much longer this store wants no leaderships, if it is well from now on.
    #[doc(hidden)]
    pub fn resigned_for(&self) -> Duration {
        self.node.context.stages.resigned_for()
    }

    /// Sets the delay above which this store may count as slow; zero for never.
    #[doc(hidden)]
    pub fn set_slow_limit(&self, limit: Duration) {
        self.node.context.stages.set_slow_limit(limit);
    }
}

/// Runs until the store stops.
pub(super) async fn run(multi: MultiRaft) {
    let context = multi.node.context.clone();
    let (probe, requests) = mpsc::channel(1);
    context.runtime.spawn_worker("disk-probe", Box::pin(probe_reads(context.clone(), requests)));
    let (mut sampler, mut detector) = (Sampler::default(), Detector::default());
    let (mut before, mut last) = (Condition::default(), context.runtime.now());
    let mut probed_at = last;
    for pause in PAUSES_MS.into_iter().map(Duration::from_millis).cycle() {
        let _ = context.runtime.timeout(pause, context.stages.stopped.notified()).await;
        if context.is_stopping() {
            return;
        }
        let now = context.runtime.now();
        let gap = now.saturating_sub(std::mem::replace(&mut last, now));
        let (samples, peers) =
            (sampler.sample(&context, gap, pause), context.liveness.conditions());
        let stuck = context.options.liveness_timeout.saturating_mul(STUCK_TIMEOUTS);
        let limits = Limits { stuck, slow: context.stages.slow_limit() };
        if let Some(cpu_time) = context.runtime.cpu_time() {
            detector.record_cpu_time(cpu_time, now);
        }
        let condition = detector.update(samples, &peers, limits, now);
        context.stages.publish(&condition, detector.resigned_for(now));
        log_change(&before, &condition);
        act(&multi, &before, &condition);
        before = condition;
        if let Some(threads) = detector.begin_cpu_probe(&peers, limits, now) {
            probe_cpus(&context, threads, now + PROBE_LENGTH);
        }
        if now >= probed_at + PROBE_PERIOD {
            probed_at = now;
            if !sampler.is_reading
                && let Ok(request) = probe.try_reserve()
            {
                // In this order, because the probe may end its step at once.
                context.stages.reads.begin();
                request.send(());
            }
            if !std::mem::take(&mut sampler.has_logged) && needs_log_probe(&condition, &peers) {
                context.writer.probe();
            }
        }
    }
}

/// An idle log looks well on any disk. It is probed only while that could decide a verdict.
fn needs_log_probe(own: &Condition, peers: &[PeerCondition]) -> bool {
    let is_suspect =
        |it: &Condition| it.stalled.is_some() || it.delays[Stage::Log as usize] > PROBED_DELAY_MIN;
    own.is_resigned || is_suspect(own) || peers.iter().flatten().any(is_suspect)
}

/// Keeps `threads` threads busy until `end`, so that the CPU time of the process shows how much it can get.
fn probe_cpus(context: &Arc<StoreContext>, threads: u64, end: Duration) {
    tracing::info!(
        threads,
        "another store waits for a CPU; measuring how much CPU time this one gets"
    );
    for _ in 0..threads {
        let own = context.clone();
        let spin = async move {
            while own.runtime.now() < end && !own.is_stopping() {
                std::hint::spin_loop();
            }
        };
        context.runtime.spawn_worker("cpu-probe", Box::pin(spin));
    }
}

/// Reads from the disk on request. Requests may read only from memory for a long time, and then hang unseen.
async fn probe_reads(context: Arc<StoreContext>, mut requests: mpsc::Receiver<()>) {
    while requests.recv().await.is_some() {
        let begun = context.runtime.now();
        match context.engine.probe() {
            true => context.stages.files.end(Duration::ZERO),
            false => context.stages.files.begin(),
        }
        context.stages.reads.end(context.runtime.now().saturating_sub(begun));
    }
}

/// Turns the counters of the stages into delays.
#[derive(Default)]
struct Sampler {
    stages: [StepAge; STAGES],
    workers: Vec<StepAge>,
    /// The number of log batches at the last sample.
    logged: u64,
    has_logged: bool,
    is_reading: bool,
}

impl Sampler {
    /// `gap` has passed since the last sample, although the watchdog has slept only for `pause`.
    fn sample(
        &mut self,
        context: &Arc<StoreContext>,
        gap: Duration,
        pause: Duration,
    ) -> [Delay; STAGES] {
        let stages = &context.stages;
        let (log, reads, tasks) =
            (context.writer.progress(), stages.reads.sample(), stages.tasks.sample());
        self.has_logged |= std::mem::replace(&mut self.logged, log.finished) != log.finished;
        self.is_reading = reads.is_busy;
        if !tasks.is_busy {
            stages.tasks.begin();
            let observed = context.clone();
            context
                .runtime
                .spawn(Box::pin(async move { observed.stages.tasks.end(Duration::ZERO) }));
        }
        let steps = context.runtime.worker_steps();
        self.workers.resize(steps.len(), StepAge::default());
        let ages = self.workers.iter_mut().zip(steps).map(|(age, step)| age.observe(step, gap));
        let blocked = ages.max().unwrap_or_default();
        Stage::ALL.map(|stage| {
            let age = &mut self.stages[stage as usize];
            match stage {
                Stage::Log => age.delay(log, gap),
                Stage::Compaction => age.delay(stages.compaction.sample(), gap),
                Stage::Reads => age.delay(reads, gap),
                Stage::Files => age.delay(stages.files.sample(), gap),
                Stage::Apply => age.delay(stages.apply.sample(), gap),
                Stage::Workers => {
                    Delay { age: age.delay(tasks, gap).age.max(blocked), ..Delay::default() }
                }
                Stage::Cpu => Delay { longest: gap.saturating_sub(pause), ..Delay::default() },
            }
        })
    }
}

fn log_change(before: &Condition, now: &Condition) {
    if (before.stalled, before.is_withdrawn) != (now.stalled, now.is_withdrawn) {
        match now.stall() {
            Some(stall) if now.is_withdrawn => {
                tracing::error!(
                    stage = stall.stage.name(),
                    "this store is {stall}; the other stores take over"
                );
            }
            Some(stall) => tracing::warn!(stage = stall.stage.name(), "this store is {stall}"),
            None => tracing::info!("this store has recovered"),
        }
    }
    if before.is_resigned && !now.is_resigned {
        tracing::info!("this store accepts leaderships again");
    }
}

/// Starts the work that a change of the condition needs. A withdrawal needs none: the next heartbeat announces it.
fn act(multi: &MultiRaft, before: &Condition, now: &Condition) {
    if before.is_resigned && !now.is_resigned {
        // Its campaigns are due sooner now.
        multi.node.context.note_leader_change();
    }
    let has_returned = before.is_withdrawn && !now.is_withdrawn;
    let hands_over = now.is_resigned && !now.is_withdrawn && (has_returned || !before.is_resigned);
    if !has_returned && !hands_over {
        return;
    }
    let (runtime, multi) = (&multi.node.context.runtime, multi.clone());
    runtime.spawn(Box::pin(async move {
        if has_returned {
            resume(&multi.node);
        }
        // The placement driver moves the leaders that this misses. A resignation ends at once if the others slow down
        // too, and further transfers would then only fail.
        if hands_over {
            multi.transfer_leaderships(|| !multi.resigned_for().is_zero()).await;
        }
    }));
}

/// Resumes the ranges that this store has left to others, if it is back or they need it.
pub(super) fn resume(node: &Node) {
    node.context.note_leader_change();
    node.context.liveness.notify();
    node.registry.replicas().iter().for_each(|replica| replica.end_withdrawal());
}
