//! [`Detector`]: decides whether a store is well, slow or stuck, and whether it resigns.
//!
//! * A stage is *stuck* if it has work and finishes none for several seconds. It is *slow* if its steps take long in
//!   most recent seconds, and much longer than on a majority of the stores.
//! * A slow store *resigns*: it wants no leaderships. A stuck one also *withdraws*, and is treated as down.
//! * It does either only while a majority is in better shape. A shared volume or a busy machine slows all stores.
//! * A store is not slow just because it leads. It is compared with what idle stores have shown of their CPUs
//!   ([`crate::stall::cpu`]), and with the stores that have had its load before ([`crate::stall::precedent`]).
//! * It stays resigned for a while after it has recovered, because a store without leaders may only look well.

use std::time::Duration;

use cribwork_engine::ProgressSample;
use cribwork_types::mutant;

use crate::stall::condition::{Condition, STAGES, Stage};
use crate::stall::cpu::{CpuShare, is_much_more};
use crate::stall::precedent::Precedent;

/// A stage must take this many times as long as on the better stores to become slow, or for its store to withdraw.
const TIMES_SLOWER: u32 = 5;
/// A slow stage stays slow above this factor, so that noise on a peer does not change the verdict.
const TIMES_STILL_SLOWER: u32 = 2;
/// The length of the window, in seconds.
const SECONDS: usize = 5;
/// A delay is sustained if it occurs in this many seconds of the window.
const SUSTAINED_SECONDS: usize = 3;
/// A store reports a delay sooner, so that a peer that slows down at the same time does not resign.
const REPORTED_SECONDS: usize = 2;
/// The most that one sample adds to the age of a step. A paused process is not stuck when it resumes.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(400);
/// Apply batches may take this many times as long as a sync, because they are larger.
const APPLY_FACTOR: u32 = 10;
/// How long a store stays resigned after it has recovered.
const BACKOFF: Duration = Duration::from_secs(60);
/// That period doubles with each relapse, up to this. It is reset once the store has stayed well for this long.
const BACKOFF_MAX: Duration = Duration::from_secs(60 * 60);

/// The thresholds of a verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// A stage that finishes nothing for this long is stuck.
    pub(crate) stuck: Duration,
    /// The delay above which a stage may be slow. With zero, none is, and a recovered store leads again at once.
    pub(crate) slow: Duration,
}

impl Limits {
    /// The delay above which `stage` may be slow; `None` if it never is.
    fn of(self, stage: Stage) -> Option<Duration> {
        let limit = match stage {
            Stage::Log | Stage::Reads | Stage::Cpu => self.slow,
            Stage::Compaction | Stage::Apply => self.slow.saturating_mul(APPLY_FACTOR),
            // Workers are slow because of their load, which would follow the leaders.
            Stage::Workers | Stage::Files => return None,
        };
        (!limit.is_zero()).then_some(limit)
    }
}

/// The condition of a peer whose heartbeats arrive; `None` for an older build.
pub(crate) type PeerCondition = Option<Condition>;

/// The age of the step that one thread is working on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepAge {
    step: Option<u64>,
    age: Duration,
}

impl StepAge {
    /// Records the current `step`, or `None` if the thread is idle, `gap` after the last call. Returns its age.
    pub(crate) fn observe(&mut self, step: Option<u64>, gap: Duration) -> Duration {
        let is_same = step.is_some() && step == self.step;
        let age = if is_same { self.age + gap.min(SAMPLE_GAP_MAX) } else { Duration::ZERO };
        *self = Self { step, age };
        age
    }

    /// As [`Self::observe`], for a stage that also measures its finished steps.
    pub(crate) fn delay(&mut self, sample: ProgressSample, gap: Duration) -> Delay {
        let age = self.observe(sample.is_busy.then_some(sample.finished), gap);
        Delay { age, longest: sample.longest }
    }
}

/// One sample of a stage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delay {
    /// For how long it has had work and finished none.
    pub(crate) age: Duration,
    /// Its longest step since the last sample.
    pub(crate) longest: Duration,
}

/// A period in which a store stays resigned.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    until: Duration,
    length: Duration,
}

/// The recent delays of a store's stages, and its last verdict.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    /// For each stage, its delay in each second of the window, the current one first.
    seconds: [[Duration; SECONDS]; STAGES],
    second: u64,
    stalled: Option<(Stage, bool)>,
    backoff: Option<Backoff>,
    cpu: CpuShare,
    precedents: [Precedent; STAGES],
}

/// True if `is_better` holds for enough `peers` that they are a majority of the running stores.
fn majority(peers: &[PeerCondition], is_better: impl Fn(&PeerCondition) -> bool) -> bool {
    let better = peers.iter().filter(|peer| is_better(peer) || mutant!("all-resign")).count();
    2 * better > peers.len() + 1
}

impl Detector {
    /// Records a sample of each stage, and returns the store's condition.
    pub(crate) fn update(
        &mut self,
        samples: [Delay; STAGES],
        peers: &[PeerCondition],
        limits: Limits,
        now: Duration,
    ) -> Condition {
        self.record(samples, now);
        let age = |stage: Stage| samples[stage as usize].age;
        let stuck = Stage::ALL.into_iter().find(|stage| age(*stage) >= limits.stuck);
        let slow = || Stage::ALL.into_iter().find(|stage| self.is_slow(*stage, peers, limits, now));
        self.stalled = stuck.map(|it| (it, true)).or_else(|| slow().map(|it| (it, false)));
        let is_withdrawn = stuck.is_some_and(|stage| {
            let is_quick = |delay: &Duration| *delay * TIMES_SLOWER <= age(stage);
            majority(peers, |peer| peer.is_none_or(|peer| peer.delays.iter().all(is_quick)))
        });
        let can_lead = |it: Condition| it.stalled.is_none() && !it.is_resigned;
        let others_can_lead = majority(peers, |peer| peer.is_none_or(can_lead));
        if limits.slow.is_zero() || !(is_withdrawn || others_can_lead) {
            self.backoff = None;
        } else if is_withdrawn || self.stalled.is_some_and(|(_, is_stuck)| !is_stuck) {
            self.extend_backoff(now);
        }
        let delays = Stage::ALL.map(|it| age(it).max(self.reached(it, REPORTED_SECONDS)));
        let is_resigned = is_withdrawn || !self.resigned_for(now).is_zero();
        let waits_for_cpu = delays[Stage::Cpu as usize] > limits.slow;
        let cpu_share = if waits_for_cpu { self.cpu.used() } else { self.cpu.proven() };
        let own = Condition { delays, stalled: self.stalled, is_resigned, is_withdrawn, cpu_share };
        for stage in Stage::ALL {
            if let Some(limit) = limits.of(stage) {
                self.precedents[stage as usize].observe(stage, &own, peers, limit, now);
            }
        }
        own
    }

    /// Records the CPU time that the process has used.
    pub(crate) fn record_cpu_time(&mut self, cpu_time: Duration, now: Duration) {
        self.cpu.record(cpu_time, now);
    }

    /// Begins a probe of this store's CPUs if that could decide a peer's verdict. Returns the number of its threads.
    pub(crate) fn begin_cpu_probe(
        &mut self,
        peers: &[PeerCondition],
        limits: Limits,
        now: Duration,
    ) -> Option<u64> {
        // Of two stores, neither is a majority.
        let limit = limits.of(Stage::Cpu).filter(|_| peers.len() > 1)?;
        let own = self.reached(Stage::Cpu, REPORTED_SECONDS);
        let waits_above = limit.max(own * TIMES_SLOWER);
        let waiting =
            peers.iter().flatten().filter(|it| it.delays[Stage::Cpu as usize] > waits_above);
        let share = waiting.filter_map(|peer| peer.cpu_share).max()?;
        self.cpu.begin_probe(share, now)
    }

    /// For how much longer the store stays resigned, if it is well from now on.
    pub(crate) fn resigned_for(&self, now: Duration) -> Duration {
        self.backoff.map_or(Duration::ZERO, |backoff| backoff.until.saturating_sub(now))
    }

    fn record(&mut self, samples: [Delay; STAGES], now: Duration) {
        let passed = now.as_secs().saturating_sub(self.second).min(SECONDS as u64) as usize;
        self.second = now.as_secs();
        for (stage, Delay { age, longest }) in Stage::ALL.into_iter().zip(samples) {
            let seconds = &mut self.seconds[stage as usize];
            seconds.rotate_right(passed);
            seconds[..passed].fill(Duration::ZERO);
            seconds[0] = match stage {
                Stage::Cpu => seconds[0] + longest,
                _ => seconds[0].max(age).max(longest),
            };
        }
    }

    /// The delay that `stage` has reached in `times` seconds of the window.
    fn reached(&self, stage: Stage, times: usize) -> Duration {
        let mut seconds = self.seconds[stage as usize];
        seconds.sort_unstable();
        seconds[SECONDS - times]
    }

    /// The delay that `stage` has had in most seconds, without the part that a wait for a CPU explains.
    fn sustained(&self, stage: Stage) -> Duration {
        let delay = self.reached(stage, SUSTAINED_SECONDS);
        match stage {
            Stage::Cpu => delay,
            _ => delay.saturating_sub(self.reached(Stage::Cpu, SUSTAINED_SECONDS)),
        }
    }

    fn is_slow(
        &self,
        stage: Stage,
        peers: &[PeerCondition],
        limits: Limits,
        now: Duration,
    ) -> bool {
        let Some(limit) = limits.of(stage) else { return false };
        let was_stalled = self.stalled.is_some_and(|(before, _)| before == stage);
        let factor = if was_stalled { TIMES_STILL_SLOWER } else { TIMES_SLOWER };
        let delay = self.sustained(stage);
        let of_load = self.precedents[stage as usize].delay_of_load(now);
        let is_own_fault = of_load * factor < delay || mutant!("slowness-circles");
        let is_better = |peer: Condition| {
            let is_quick = peer.delays[stage as usize] * factor < delay;
            is_quick && (stage != Stage::Cpu || self.gets_less_cpu_than(&peer))
        };
        delay > limit && is_own_fault && majority(peers, |peer| peer.is_some_and(is_better))
    }

    /// Also true if either share is unknown, because only a resignation can then show which store is better.
    fn gets_less_cpu_than(&self, peer: &Condition) -> bool {
        let shares = peer.cpu_share.zip(self.cpu.used());
        shares.is_none_or(|(theirs, own)| is_much_more(theirs, own))
            || mutant!("idle-cpu-is-better")
    }

    fn extend_backoff(&mut self, now: Duration) {
        let length = match self.backoff {
            Some(Backoff { until, length }) if now < until => length,
            Some(Backoff { until, length }) if now < until + BACKOFF_MAX => length * 2,
            _ => BACKOFF,
        };
        let length = length.min(BACKOFF_MAX);
        self.backoff = Some(Backoff { until: now + length, length });
    }
}

#[cfg(test)]
mod tests;
