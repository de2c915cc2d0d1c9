//! [`Precedent`]: recognises a delay that the load causes, because it moves with the leaderships.
//!
//! A store at the limit of its disk looks slow beside followers that have the same limit and less to do. Only its
//! resignation tells the two cases apart. If it recovers, and another store then has the delay, no further resignation
//! would help. Every store sees the conditions of all, so each reaches this conclusion by itself.

use std::time::Duration;

use crate::stall::condition::{Condition, Stage};

/// How long a store may take to give up its leaderships and to report that it has recovered.
const RECOVERY_MAX: Duration = Duration::from_secs(10);
/// A delay that appears this soon after that recovery has moved with the leaderships.
const SUCCESSION_MAX: Duration = Duration::from_secs(15);
/// How long the load's delay is remembered after a store last had it. Loads often come in bursts.
const MEMORY: Duration = Duration::from_secs(10 * 60);

/// A resignation whose effect is not known yet.
#[derive(Clone, Copy, Debug)]
struct Trial {
    begun: Duration,
    /// When a resigned store was last slow.
    slow_at: Duration,
    /// The longest delay that it has reported.
    delay: Duration,
    /// This store has resigned, so its own delay is not that of a successor.
    is_own: bool,
}

/// A delay that two stores have had in turn.
#[derive(Clone, Copy, Debug)]
struct Load {
    delay: Duration,
    seen_at: Duration,
}

/// What the resignations for one stage have shown.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Precedent {
    trial: Option<Trial>,
    load: Option<Load>,
}

impl Precedent {
    /// Records the conditions of all stores. Only delays above `limit` count.
    pub(super) fn observe(
        &mut self,
        stage: Stage,
        own: &Condition,
        peers: &[Option<Condition>],
        limit: Duration,
        now: Duration,
    ) {
        self.trial.take_if(|trial| now > trial.slow_at + SUCCESSION_MAX);
        self.load.take_if(|load| now > load.seen_at + MEMORY);
        let delay_of = |store: &Condition| store.delays[stage as usize];
        let is_tried =
            |store: &Condition| store.is_resigned && store.stalled == Some((stage, false));
        let is_loaded = |store: &Condition| {
            !store.is_resigned && store.stalled.is_none() && delay_of(store) > limit
        };
        let stores = || peers.iter().flatten().chain([own]);
        if let Some(load) = &mut self.load
            && stores().any(is_loaded)
        {
            load.seen_at = now;
        }
        if let Some(delay) = stores().filter(|it| is_tried(it)).map(delay_of).max() {
            let first = Trial { begun: now, slow_at: now, delay, is_own: false };
            let trial = self.trial.get_or_insert(first);
            trial.slow_at = now;
            trial.delay = trial.delay.max(delay);
            trial.is_own |= is_tried(own);
        } else if let Some(trial) = self.trial {
            let others = peers.iter().flatten().chain((!trial.is_own).then_some(own));
            if let Some(delay) = others.filter(|it| is_loaded(it)).map(delay_of).max() {
                // The shorter delay is the load's. The rest of the longer one may be the fault of its store.
                let known = self.load.map_or(Duration::ZERO, |load| load.delay);
                self.load = Some(Load { delay: known.max(delay.min(trial.delay)), seen_at: now });
            }
        }
    }

    /// The delay that this store would probably pass on to another by resigning.
    pub(super) fn delay_of_load(&self, now: Duration) -> Duration {
        let open = self.trial.filter(|trial| !trial.is_own && now < trial.begun + RECOVERY_MAX);
        open.map(|trial| trial.delay).max(self.load.map(|load| load.delay)).unwrap_or_default()
    }
}
