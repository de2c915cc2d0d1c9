//! Committing: locks on every key, then what decides.
//!
//! ```text
//!  all keys in one request:  prewrite ===> committed                                        (one phase)
//!  few keys:                 prewrites ===> committed, once all are answered; records later  (async commit)
//!  else:                     prewrites ---> timestamp ---> record of the primary ===> committed; others later
//!  serializable, has read:   prewrites ---> timestamp ---> reads again ---> record of the primary ===> committed
//! ```
//!
//! Which way is taken is decided for each request when it is grouped, so a split in between changes the way and
//! nothing else. A store may decline to decide: then the transaction goes on in two phases.

use std::collections::HashSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::{self, Mutation, Op};
use cribwork_types::Timestamp;
use cribwork_types::seeded::{Bug, has};
use futures::future::{Either, select};

use super::finish;
use super::limits::Limits;
use super::locks::Held;
use super::prewrite::{Prewritten, Shortcuts};
use super::progress::Counts;
use super::resolve::key_failure;
use crate::ClientError;
use crate::call::{Call, Pause, Setback};
use crate::core::Core;
use crate::request::Effect;
use crate::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX, TxnKey, txn_route_key};

/// Most timestamps at which a transaction looks again at what it has read.
const REFRESHES_MAX: u32 = 3;

/// One commit under way.
pub(super) struct Committer {
    pub(super) core: Arc<Core>,
    pub(super) start_ts: Timestamp,
    pub(super) begun: Duration,
    pub(super) mutations: Arc<Vec<Mutation>>,
    pub(super) primary: Bytes,
    /// Set if it is pessimistic and has locked all its keys.
    pub(super) held: Option<Held>,
    pub(super) limits: Limits,
    pub(super) progress: Arc<Counts>,
    /// What has to be the same when the transaction commits as it was when it was read.
    reads: Vec<ReadSpan>,
    pub(super) shortcuts: Shortcuts,
    /// True once a prewrite was built that may commit the transaction by itself.
    pub(super) may_decide: AtomicBool,
}

/// A transaction that is committed.
pub(super) struct Committed {
    pub(super) commit_ts: Timestamp,
    /// Keys whose commit records are not written yet.
    pub(super) rest: Vec<TxnKey>,
}

/// Why a commit did not happen, and which keys may hold locks.
pub(super) struct Failed {
    pub(super) error: ClientError,
    pub(super) to_roll_back: Vec<TxnKey>,
}

/// What the primary answered.
enum Decision {
    Committed(Committed),
    /// Not below this timestamp: a reader has passed the lock.
    Pushed(Timestamp),
}

impl Committer {
    /// `None` if there is nothing to write.
    pub(super) fn new(
        core: Arc<Core>,
        start_ts: Timestamp,
        begun: Duration,
        mutations: Arc<Vec<Mutation>>,
        reads: Vec<ReadSpan>,
        held: Option<Held>,
        limits: Limits,
        progress: Arc<Counts>,
    ) -> Option<Self> {
        // A check leaves no lock, so it cannot hold the commit record unless there is nothing else.
        let writes = |mutation: &&Mutation| mutation.op() != Op::CheckNotExists;
        let first = mutations.iter().find(writes).or(mutations.first())?.key.clone();
        let primary = held.as_ref().map_or(first, |held| held.primary.clone());
        // What prewrites decide is decided before the reads could be looked at again.
        let shortcuts = match reads.is_empty() {
            true => Shortcuts::of(&mutations),
            false => Shortcuts::NONE,
        };
        Some(Self {
            core,
            start_ts,
            begun,
            held,
            limits,
            progress,
            reads,
            shortcuts,
            mutations,
            primary,
            may_decide: AtomicBool::new(false),
        })
    }

    /// Commits; the commit timestamp.
    pub(super) async fn run(self) -> Result<Timestamp, ClientError> {
        // The locks must not expire while the commit waits for something.
        let outcome = {
            let work = pin!(self.decide());
            let beat = pin!(self.heartbeat());
            match select(work, beat).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right((never, _)) => match never {},
            }
        };
        match outcome {
            Ok(Committed { commit_ts, rest }) => {
                self.core.note_commit(commit_ts);
                if !rest.is_empty() {
                    // Whoever meets the locks through this client need not ask.
                    self.core.statuses.insert(self.start_ts.get(), commit_ts.get());
                }
                let urgent = self.held.is_some();
                finish::commit(&self.core, self.start_ts, commit_ts, rest, urgent).await;
                Ok(commit_ts)
            }
            Err(Failed { error, to_roll_back }) => {
                finish::roll_back(&self.core, self.start_ts, to_roll_back).await;
                Err(error)
            }
        }
    }

    async fn decide(&self) -> Result<Committed, Failed> {
        let mut call = self.limits.call(&self.core, "commit");
        let prewritten = match self.prewrite(&mut call).await {
            Ok(prewritten) => prewritten,
            Err((error, unlocked)) => {
                return Box::pin(self.not_prewritten(&call, error, unlocked)).await;
            }
        };
        // What happened to prewrites says nothing about the commit record.
        call.lost = false;
        match prewritten {
            Prewritten::Committed(committed) => Ok(committed),
            Prewritten::Locked { min_commit_ts } => {
                let locked = self.locked_keys();
                match locked.is_empty() {
                    true => Ok(Committed { commit_ts: self.start_ts, rest: Vec::new() }),
                    false => Box::pin(self.second_phase(&mut call, min_commit_ts, locked)).await,
                }
            }
        }
    }

    /// The keys that hold locks after prewrite. That of a check is locked only if it was before.
    pub(super) fn locked_keys(&self) -> Vec<TxnKey> {
        let is_locked =
            |mutation: &&Mutation| self.held.is_some() || mutation.op() != Op::CheckNotExists;
        let locked = self.mutations.iter().filter(is_locked);
        locked.map(|mutation| TxnKey(mutation.key.clone())).collect()
    }

    /// What to make of prewrites that came to nothing. `unlocked` are known to hold no locks, unless a lost request
    /// comes in late.
    async fn not_prewritten(
        &self,
        call: &Call,
        error: ClientError,
        unlocked: Vec<Mutation>,
    ) -> Result<Committed, Failed> {
        // Even a refusal is no proof then: a key that is only checked keeps no trace of an earlier prewrite that
        // has committed the others.
        if self.may_decide.load(Ordering::Relaxed) && (call.lost || is_vague(&error)) {
            return self.learn_from_all(error).await;
        }
        // Without its commit record the transaction certainly has no effect, whatever became of the prewrites.
        let error = error.without_doubt();
        let mut to_roll_back = self.locked_keys();
        // What was refused to a pessimistic transaction is locked from before.
        if !call.lost && self.held.is_none() {
            let unlocked: HashSet<Bytes> =
                unlocked.into_iter().map(|mutation| mutation.key).collect();
            to_roll_back.retain(|key| !unlocked.contains(&key.0));
        }
        Err(Failed { error, to_roll_back })
    }

    /// Commits what is locked, not below `least`.
    async fn second_phase(
        &self,
        call: &mut Call,
        mut least: Timestamp,
        locked: Vec<TxnKey>,
    ) -> Result<Committed, Failed> {
        let mut refreshes = 0;
        loop {
            let commit_ts = match self.commit_timestamp(call, least, &mut refreshes).await {
                Ok(ts) => ts,
                // Not even the commit record was asked for.
                Err(error) => return Err(Failed { error, to_roll_back: locked }),
            };
            if has(Bug::CommitSecondariesFirst) {
                let rest = locked.iter().filter(|key| key.0 != self.primary).cloned().collect();
                finish::commit(&self.core, self.start_ts, commit_ts, rest, true).await;
            }
            match self.commit_primary(call, commit_ts, &locked).await {
                Ok(Decision::Committed(committed)) => return Ok(committed),
                Ok(Decision::Pushed(min_commit_ts)) => least = min_commit_ts,
                // The record may have been written, or still be on its way, unless a store said no.
                Err(error)
                    if call.lost && !error.is_transaction_retryable() || is_vague(&error) =>
                {
                    return self.learn_from_primary(error, locked).await;
                }
                Err(error) => return Err(Failed { error, to_roll_back: locked }),
            }
            // What was lost on the way was for an earlier timestamp, and is refused by now.
            call.lost = false;
        }
    }

    /// A new timestamp, not below `least`, at which all that was read is still the same.
    async fn commit_timestamp(
        &self,
        call: &mut Call,
        least: Timestamp,
        refreshes: &mut u32,
    ) -> Result<Timestamp, ClientError> {
        let mut commit_ts = self.core.timestamp(call).await?;
        while commit_ts < least {
            let setback =
                Setback::new(Pause::Grow, "a reader from the future has pushed the commit");
            call.pause(&*self.core.runtime, vec![setback]).await?;
            commit_ts = self.core.timestamp(call).await?;
        }
        if self.reads.is_empty() || has(Bug::RefreshSkipped) {
            return Ok(commit_ts);
        }
        if *refreshes >= REFRESHES_MAX {
            let why = format!("readers have pushed its commit {REFRESHES_MAX} times");
            return Err(ClientError::Aborted { why });
        }
        *refreshes += 1;
        // A call of its own: a look that gets lost leaves no doubt about the commit.
        let left = call.remaining(&*self.core.runtime);
        let mut look = Call::new(&*self.core.runtime, "refresh", Effect::Read, left);
        self.core.refresh(&mut look, self.start_ts, &self.reads, commit_ts).await?;
        Ok(commit_ts)
    }

    /// Writes the commit record of the primary, and in the same command those of all keys in the
    /// primary's range.
    async fn commit_primary(
        &self,
        call: &mut Call,
        commit_ts: Timestamp,
        locked: &[TxnKey],
    ) -> Result<Decision, ClientError> {
        let primary = txn_route_key(&self.primary);
        loop {
            let route = self.core.route(call, &primary).await?;
            let span = &route.descriptor.span;
            let (mut keys, mut rest) = (vec![self.primary.clone()], Vec::new());
            let mut bytes = self.primary.len();
            for key in locked.iter().filter(|key| key.0 != self.primary) {
                let has_room = keys.len() < REQUEST_KEYS_MAX && bytes < REQUEST_BYTES_MAX;
                match has_room && span.contains(&txn_route_key(&key.0)) {
                    true => {
                        bytes += key.0.len();
                        keys.push(key.0.clone());
                    }
                    false => rest.push(key.clone()),
                }
            }
            let request = kvrpcpb::CommitRequest {
                start_version: self.start_ts.get(),
                keys,
                commit_version: commit_ts.get(),
                context: None,
            };
            let response = match self.core.attempt(call, &route, request).await? {
                Ok(response) => response,
                Err(setback) => {
                    call.pause(&*self.core.runtime, vec![setback]).await?;
                    continue;
                }
            };
            let Some(error) = response.error else {
                // It may have been committed before, by a prewrite whose answer was lost.
                let committed = Some(Timestamp(response.commit_version));
                let commit_ts = committed.filter(|ts| *ts != Timestamp::ZERO).unwrap_or(commit_ts);
                return Ok(Decision::Committed(Committed { commit_ts, rest }));
            };
            if let Some(expired) = error.commit_ts_expired {
                return Ok(Decision::Pushed(Timestamp(expired.min_commit_ts)));
            }
            // Refused for good: a lock is gone, so somebody has rolled the transaction back.
            return Err(match key_failure(*error) {
                Ok(lock) => {
                    ClientError::Aborted { why: format!("locked by {}", lock.lock_version) }
                }
                Err(error) => error,
            });
        }
    }

    /// Keeps the primary's lock alive for as long as it is polled.
    async fn heartbeat(&self) -> Infallible {
        let (runtime, period) = (&self.core.runtime, self.core.heartbeat_period());
        let mut due = runtime.now() + period;
        loop {
            runtime.sleep(due.saturating_sub(runtime.now())).await;
            // From its departure, like the life that it asks for: it may wait behind megabytes of prewrites.
            due = runtime.now() + period;
            Box::pin(self.core.heartbeat(self.start_ts, self.begun, &self.primary)).await;
        }
    }
}

/// True if the error leaves open whether the request took effect.
pub(super) fn is_vague(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { .. } | ClientError::Protocol { .. })
}
