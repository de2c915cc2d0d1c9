//! The first phase: locks on every key, or the commit itself where a store can decide it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use cribwork_proto::kvrpcpb::{LockInfo, Mutation, Op, PrewriteRequest, PrewriteResponse};
use cribwork_types::Timestamp;
use cribwork_types::seeded::{Bug, has};

use super::commit::{Committed, Committer, is_vague};
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::call::Call;
use crate::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX};

/// How long a transaction that holds locks waits for one that it must not wait for without end. Several times
/// as long as a commit takes.
pub(super) const PATIENCE: Duration = Duration::from_millis(100);

/// For how much longer than a dead client's lock lives a transaction that holds locks waits for it: neither clocks nor
/// looks are exact.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// Most keys of an async commit: the lock on the primary names all of them, and whoever finishes what a dead
/// client left asks about each.
const ASYNC_KEYS_MAX: usize = 256;
/// Most bytes of those keys. Both limits are those of TiKV's Go client.
const ASYNC_KEY_BYTES_MAX: usize = 4096;

/// What the prewrites came to.
pub(super) enum Prewritten {
    /// They have committed the transaction.
    Committed(Committed),
    /// Every key is locked. The transaction does not commit below `min_commit_ts`.
    Locked { min_commit_ts: Timestamp },
}

/// Which decisions may be left to the stores.
#[derive(Clone, Copy)]
pub(super) struct Shortcuts {
    /// One with all keys may commit the transaction.
    one_phase: bool,
    /// Several may do so together.
    async_commit: bool,
}

impl Shortcuts {
    /// None where the client has to ask for something between the prewrites and the commit.
    pub(super) const NONE: Self = Self { one_phase: false, async_commit: false };

    pub(super) fn of(mutations: &[Mutation]) -> Self {
        let checks = mutations.iter().filter(|mutation| mutation.op() == Op::CheckNotExists);
        let checks = checks.count();
        let key_bytes: usize = mutations.iter().map(|mutation| mutation.key.len()).sum();
        Self {
            // Where nothing is written, nothing is committed.
            one_phase: checks < mutations.len(),
            // A check leaves no lock that could tell others that it has passed.
            async_commit: checks == 0
                && mutations.len() <= ASYNC_KEYS_MAX
                && key_bytes <= ASYNC_KEY_BYTES_MAX,
        }
    }
}

/// What a request asks for beside locks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// To commit at once: it has all keys.
    OnePhase,
    /// To count as committed once all keys are locked.
    Async,
    /// Nothing.
    TwoPhases,
}

/// What the answers so far say.
#[derive(Default)]
struct Tally {
    min_commit_ts: u64,
    /// Set if some store leaves the decision to the client.
    undecided: bool,
}

impl Committer {
    /// Which way a request with these mutations goes.
    fn way(&self, group: &[Mutation]) -> Way {
        let has_all = group.len() == self.mutations.len();
        match self.shortcuts {
            Shortcuts { one_phase: true, .. } if has_all => Way::OnePhase,
            Shortcuts { async_commit: true, .. } => Way::Async,
            Shortcuts { .. } => Way::TwoPhases,
        }
    }

    fn prewrite_request(&self, group: &[Mutation]) -> PrewriteRequest {
        let way = self.way(group);
        if way != Way::TwoPhases {
            self.may_decide.store(true, Ordering::Relaxed);
        }
        let has_primary = group.iter().any(|mutation| mutation.key == self.primary);
        let others = || self.mutations.iter().map(|mutation| &mutation.key);
        let secondaries: Vec<Bytes> = match way == Way::Async && has_primary {
            true => others().filter(|key| **key != self.primary).cloned().collect(),
            false => Vec::new(),
        };
        let for_update_ts = self.held.as_ref().map_or(0, |held| held.as_of.get());
        let pessimistic_actions = match self.held {
            Some(_) => vec![PessimisticAction::DoPessimisticCheck.into(); group.len()],
            None => Vec::new(),
        };
        let constraint = |(index, mutation): (u32, &Mutation)| {
            let as_of = self.held.as_ref()?.before.get(&mutation.key)?;
            Some(ForUpdateTsConstraint { index, expected_for_update_ts: as_of.get() })
        };
        PrewriteRequest {
            mutations: group.to_vec(),
            primary_lock: self.primary.clone(),
            start_version: self.start_ts.get(),
            lock_ttl: self.core.lock_ttl_ms(self.begun),
            txn_size: self.mutations.len() as u64,
            // Lets readers push the commit above themselves instead of waiting.
            min_commit_ts: self.start_ts.get().max(for_update_ts) + 1,
            for_update_ts,
            pessimistic_actions,
            for_update_ts_constraints: (0..).zip(group).filter_map(constraint).collect(),
            try_one_pc: way == Way::OnePhase,
            use_async_commit: way == Way::Async,
            secondaries,
            ..Default::default()
        }
    }

    /// Locks every key. An error comes with the mutations that were refused last.
    pub(super) async fn prewrite(
        &self,
        call: &mut Call,
    ) -> Result<Prewritten, (ClientError, Vec<Mutation>)> {
        // Also where it is locked already: its last heartbeat may be a period ago, and the next one as far off.
        let (mut pending, mut later) = primary_first(self.mutations.to_vec(), &self.primary);
        let (mut tally, mut met_locks_at) = (Tally::default(), None);
        let request = |group: &[Mutation]| self.prewrite_request(group);
        let count = |group: &[Mutation], answer: &PrewriteResponse| {
            self.progress.written(group, &answer.errors);
        };
        loop {
            let sent = std::mem::take(&mut pending);
            let answers = self
                .core
                .send_locking(call, sent, &self.primary, request, count)
                .await
                .map_err(|error| (error, Vec::new()))?;
            let (mut locks, mut failure) = (Vec::new(), None);
            for (group, response) in answers {
                if response.errors.is_empty() {
                    if let Some(commit_ts) = tally.add(self.way(&group), &response) {
                        let committed = Committed { commit_ts, rest: Vec::new() };
                        return Ok(Prewritten::Committed(committed));
                    }
                    continue;
                }
                // All or nothing: this group holds no locks.
                pending.extend(group);
                for error in response.errors {
                    match key_failure(error) {
                        Ok(lock) => locks.push(lock),
                        Err(error) => {
                            // These keys may be locked all the same, or get locked yet.
                            call.lost |= is_vague(&error);
                            failure = failure.or(Some(error));
                        }
                    }
                }
            }
            if let Some(error) = failure {
                pending.append(&mut later);
                return Err((error, pending));
            }
            if pending.is_empty() {
                if later.is_empty() {
                    return Ok(self.prewritten(tally));
                }
                // However long the primary had to wait: nothing was locked then that others wait for.
                (pending, met_locks_at) = (std::mem::take(&mut later), None);
                continue;
            }
            let met = *met_locks_at.get_or_insert(self.core.runtime.now());
            let holds_locks = pending.len() + later.len() < self.mutations.len();
            let waiter = self.waiter(&locks, met, holds_locks);
            if let Err(error) = Box::pin(self.core.wait_for_locks(call, locks, waiter)).await {
                pending.append(&mut later);
                return Err((error, pending));
            }
        }
    }

    /// How long to wait for `locks`, if the first ones were met at `met` on the clock of the runtime.
    fn waiter(&self, locks: &[LockInfo], met: Duration, holds_locks: bool) -> Waiter<'static> {
        let gives_way_at = holds_locks.then_some(met + PATIENCE);
        // Who has locked a key ahead may be waiting to read another one, which this has locked: a circle that nobody
        // sees, however old the two are. And it commits later than this has begun, so it is hardly worth a wait.
        let ahead = locks.iter().any(|lock| lock.lock_type() == Op::PessimisticLock);
        // A younger one that is being committed does so, too. This waits for it because it may give way, or be dead. By
        // then it has, or its lock is over, unless its client never gives way, or wants locks that outlive it for long.
        // Others wait all the while for what this has locked.
        let in_vain_at = holds_locks.then_some(met + self.core.options.lock_ttl + EXPIRY_MARGIN);
        let limits = [self.limits.waits_until(met).or(in_vain_at), gives_way_at.filter(|_| ahead)];
        let until = limits.into_iter().flatten().min();
        Waiter::Writer { start_ts: self.start_ts, gives_way_at, until }
    }

    fn prewritten(&self, tally: Tally) -> Prewritten {
        let least = Timestamp(tally.min_commit_ts);
        match tally.undecided {
            true => Prewritten::Locked { min_commit_ts: least },
            false => {
                Prewritten::Committed(Committed { commit_ts: least, rest: self.locked_keys() })
            }
        }
    }
}

/// What is to be locked first, and what after that. Where one request may not do, the rest can take longer than a lock
/// lives by itself: whoever meets it then has to find the primary, or takes the transaction for dead.
pub(super) fn primary_first(
    mut mutations: Vec<Mutation>,
    primary: &Bytes,
) -> (Vec<Mutation>, Vec<Mutation>) {
    let bytes: usize = mutations.iter().map(|it| it.key.len() + it.value.len()).sum();
    let is_large = mutations.len() > REQUEST_KEYS_MAX || bytes > REQUEST_BYTES_MAX;
    match mutations.iter().position(|mutation| mutation.key == *primary) {
        Some(at) if is_large => (vec![mutations.remove(at)], mutations),
        _ => (mutations, Vec::new()),
    }
}

impl Tally {
    /// Takes in an answer without errors; where it has committed the transaction, if it has.
    fn add(&mut self, way: Way, response: &PrewriteResponse) -> Option<Timestamp> {
        if way == Way::OnePhase && response.one_pc_commit_ts > 0 {
            return Some(Timestamp(response.one_pc_commit_ts));
        }
        // Zero means that the store has declined.
        self.undecided |= way != Way::Async || response.min_commit_ts == 0;
        self.min_commit_ts = match self.min_commit_ts {
            known if known > 0 && has(Bug::AsyncCommitTooLow) => known.min(response.min_commit_ts),
            known => known.max(response.min_commit_ts),
        };
        None
    }
}
