//! The commit protocol: prewrite every key, then reach the commit point (`===>`).
//!
//! ```text
//!  all keys in one request:  prewrite ===> committed                                              (1PC)
//!  few keys:                 prewrites ===> committed once all succeed; commit records later      (async commit)
//!  otherwise:                prewrites ---> timestamp ---> commit primary ===> committed; secondaries later
//!
//!  serializable, with reads of other keys
//!  all keys in one request:  prewrite, whose leader has the reads checked ===> committed          (one round)
//!  otherwise:                prewrites ---> timestamp ---> refresh reads ---> commit primary ===> committed
//! ```
//!
//! The protocol is chosen for each request when the keys are grouped, so a concurrent split changes only the protocol.
//! A store may decline 1PC or async commit; the transaction then falls back to two-phase commit.

use std::collections::HashSet;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::{self, Mutation, Op};
use cribwork_types::Timestamp;
use cribwork_types::mutant;
use futures_util::future::{Either, select};

use super::finish;
use super::limits::Limits;
use super::options::TransactionOptions;
use super::pessimistic::Held;
use super::prewrite::{FastPaths, Prewritten};
use super::progress::Counts;
use super::resolve::key_failure;
use crate::ClientError;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX, TxnKey, txn_route_key};
use crate::routing::status_cache::TxnId;

/// Most commit timestamps at which a transaction refreshes its reads.
const REFRESHES_MAX: u32 = 3;

/// One commit in progress.
pub(super) struct Committer {
    pub(super) core: Arc<Core>,
    pub(super) start_ts: Timestamp,
    pub(super) begun: Duration,
    pub(super) mutations: Arc<Vec<Mutation>>,
    pub(super) primary: Bytes,
    /// Set if the transaction holds pessimistic locks on all its keys.
    pub(super) held: Option<Held>,
    pub(super) limits: Limits,
    pub(super) progress: Arc<Counts>,
    /// The reads that must still be valid at the commit timestamp.
    pub(super) reads: Vec<ReadSpan>,
    /// The deadline of a value that a one-shot transaction has seen.
    pub(super) commit_before: Option<Timestamp>,
    pub(super) fast_paths: FastPaths,
    /// True once a 1PC or async commit prewrite has been built, which may commit the transaction by itself.
    pub(super) may_decide: AtomicBool,
}

/// A committed transaction.
pub(super) struct Committed {
    pub(super) commit_ts: Timestamp,
    /// Keys whose commit records are not written yet.
    pub(super) rest: Vec<TxnKey>,
}

/// Why a commit failed, and the keys that may hold locks.
pub(super) struct Failed {
    pub(super) error: ClientError,
    pub(super) to_roll_back: Vec<TxnKey>,
}

/// The result of committing the primary.
enum Decision {
    Committed(Committed),
    /// A reader has pushed the lock's `min_commit_ts` to this timestamp.
    Pushed(Timestamp),
}

impl Committer {
    /// Returns `None` if there is nothing to write.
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
        // An existence check leaves no lock, so it is the primary only if there is no other mutation.
        let writes = |mutation: &&Mutation| mutation.op() != Op::CheckNotExists;
        let first = mutations.iter().find(writes).or(mutations.first())?.key.clone();
        let primary = held.as_ref().map_or(first, |held| held.primary.clone());
        let fast_paths = FastPaths::of(&mutations, &reads);
        Some(Self {
            core,
            start_ts,
            begun,
            held,
            limits,
            progress,
            reads,
            commit_before: None,
            fast_paths,
            mutations,
            primary,
            may_decide: AtomicBool::new(false),
        })
    }

    /// For a transaction that has prewritten `keys` in another way. The first is the primary.
    pub(super) fn of_locked(
        core: &Arc<Core>,
        start_ts: Timestamp,
        begun: Duration,
        keys: impl Iterator<Item = Bytes>,
        reads: Vec<ReadSpan>,
    ) -> Option<Self> {
        let mutations = Arc::new(keys.map(|key| Mutation { key, ..Default::default() }).collect());
        let limits = Limits::of_commit(&TransactionOptions::default(), core);
        Self::new(core.clone(), start_ts, begun, mutations, reads, None, limits, Arc::default())
    }

    /// Commits, and returns the commit timestamp.
    pub(super) async fn run(self) -> Result<Timestamp, ClientError> {
        self.complete(pin!(self.decide())).await
    }

    /// As [`Self::run`], after the prewrite. `least` is the locks' largest minimum commit timestamp.
    pub(super) async fn run_second_phase(
        self,
        call: &mut Call,
        least: Timestamp,
    ) -> Result<Timestamp, ClientError> {
        self.complete(pin!(self.second_phase(call, least, self.locked_keys()))).await
    }

    /// Runs `work`, and starts the cleanup.
    async fn complete(
        &self,
        work: Pin<&mut impl Future<Output = Result<Committed, Failed>>>,
    ) -> Result<Timestamp, ClientError> {
        // Send TTL heartbeats so that the locks do not expire during the commit.
        let outcome = {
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
                    // Cache the status for this client's readers that encounter the remaining locks.
                    let txn = TxnId::new(self.start_ts, &self.primary);
                    self.core.statuses.insert(txn, commit_ts.get());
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
        // Lost prewrite responses do not make the outcome of the primary's commit unknown.
        let lost_prewrite = std::mem::take(&mut call.lost);
        match prewritten {
            Prewritten::Committed(committed) => Ok(committed),
            Prewritten::Locked { min_commit_ts } => {
                let locked = self.locked_keys();
                if locked.is_empty() {
                    return Ok(Committed { commit_ts: self.start_ts, rest: Vec::new() });
                }
                let may_be_committed = lost_prewrite && self.may_decide.load(Ordering::Relaxed);
                match Box::pin(self.second_phase(&mut call, min_commit_ts, locked)).await {
                    // Neither a refresh nor a store that denies the commit checks whether a lost prewrite has
                    // committed it.
                    Err(Failed { error, to_roll_back })
                        if may_be_committed
                            && !is_undetermined(&error)
                            && !mutant!("lost-round-as-conflict") =>
                    {
                        Box::pin(self.check_primary(error, to_roll_back)).await
                    }
                    outcome => outcome,
                }
            }
        }
    }

    /// Returns the keys that hold locks after the prewrite. An existence check leaves a lock only if the key had a
    /// pessimistic lock.
    pub(super) fn locked_keys(&self) -> Vec<TxnKey> {
        let is_locked =
            |mutation: &&Mutation| self.held.is_some() || mutation.op() != Op::CheckNotExists;
        let locked = self.mutations.iter().filter(is_locked);
        locked.map(|mutation| TxnKey(mutation.key.clone())).collect()
    }

    /// Handles a failed prewrite. `unlocked` are known to hold no locks, unless a lost request arrives late.
    async fn not_prewritten(
        &self,
        call: &Call,
        error: ClientError,
        unlocked: Vec<Mutation>,
    ) -> Result<Committed, Failed> {
        // After a lost response, even a rejection does not prove failure: an earlier prewrite may have committed the
        // other keys, and an existence check keeps no record of it.
        if self.may_decide.load(Ordering::Relaxed) && (call.lost || is_undetermined(&error)) {
            return self.check_all_keys(error).await;
        }
        // Without a commit record the transaction has no effect, whatever the outcome of its prewrites.
        let error = error.known_not_committed();
        let mut to_roll_back = self.locked_keys();
        // In a pessimistic transaction, rejected keys still hold their pessimistic locks.
        if !call.lost && self.held.is_none() {
            let unlocked: HashSet<Bytes> =
                unlocked.into_iter().map(|mutation| mutation.key).collect();
            to_roll_back.retain(|key| !unlocked.contains(&key.0));
        }
        Err(Failed { error, to_roll_back })
    }

    /// Runs the second phase of two-phase commit, at a timestamp of at least `least`.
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
                // No commit request is outstanding, so rolling back is safe.
                Err(error) => return Err(Failed { error, to_roll_back: locked }),
            };
            if mutant!("commit-secondaries-first") {
                let rest = locked.iter().filter(|key| key.0 != self.primary).cloned().collect();
                finish::commit(&self.core, self.start_ts, commit_ts, rest, true).await;
            }
            match self.commit_primary(call, commit_ts, &locked).await {
                Ok(Decision::Committed(committed)) => return Ok(committed),
                Ok(Decision::Pushed(min_commit_ts)) => least = min_commit_ts,
                // Unless a store rejected the commit, its record may be written or still in flight.
                Err(error)
                    if call.lost && !error.is_transaction_retryable()
                        || is_undetermined(&error) =>
                {
                    return self.check_primary(error, locked).await;
                }
                Err(error) => return Err(Failed { error, to_roll_back: locked }),
            }
            // Any lost request carried an earlier timestamp, which the store now rejects.
            call.lost = false;
        }
    }

    /// Fetches a commit timestamp of at least `least`, and refreshes the reads at it.
    async fn commit_timestamp(
        &self,
        call: &mut Call,
        least: Timestamp,
        refreshes: &mut u32,
    ) -> Result<Timestamp, ClientError> {
        let mut commit_ts = self.core.timestamp(call).await?;
        while commit_ts < least {
            let reason = RetryReason::new(
                RetryDelay::Grow,
                "a reader pushed the commit timestamp ahead of the TSO",
            );
            call.pause(&*self.core.runtime, vec![reason]).await?;
            commit_ts = self.core.timestamp(call).await?;
        }
        if self
            .commit_before
            .is_some_and(|it| it <= commit_ts && !mutant!("second-phase-past-deadline"))
        {
            return Err(ClientError::Aborted {
                why: "a value that it has seen has expired".into(),
            });
        }
        if self.reads.is_empty() || mutant!("refresh-skipped") {
            return Ok(commit_ts);
        }
        if *refreshes >= REFRESHES_MAX {
            let why = format!("readers pushed its commit timestamp {REFRESHES_MAX} times");
            return Err(ClientError::Aborted { why });
        }
        *refreshes += 1;
        // Use a separate call: a lost refresh does not make the outcome of the commit unknown.
        let left = call.remaining(&*self.core.runtime);
        let mut refresh_call = Call::new(&*self.core.runtime, "refresh", Effect::Read, left);
        self.core.refresh(&mut refresh_call, self.start_ts, &self.reads, commit_ts).await?;
        Ok(commit_ts)
    }

    /// Commits the primary, and in the same request as many other keys of its range as fit.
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
                Err(reason) => {
                    call.pause(&*self.core.runtime, vec![reason]).await?;
                    continue;
                }
            };
            let Some(error) = response.error else {
                // A prewrite whose response was lost may have committed it at another timestamp.
                let committed = Some(Timestamp(response.commit_version));
                let commit_ts = committed.filter(|ts| *ts != Timestamp::ZERO).unwrap_or(commit_ts);
                return Ok(Decision::Committed(Committed { commit_ts, rest }));
            };
            if let Some(expired) = error.commit_ts_expired {
                return Ok(Decision::Pushed(Timestamp(expired.min_commit_ts)));
            }
            // The rejection is final: a lock is gone, so another client has rolled the transaction back.
            return Err(match key_failure(*error) {
                Ok(lock) => {
                    ClientError::Aborted { why: format!("locked by {}", lock.lock_version) }
                }
                Err(error) => error,
            });
        }
    }

    /// Sends TTL heartbeats for the primary lock for as long as this future is polled.
    async fn heartbeat(&self) -> Infallible {
        let (runtime, period) = (&self.core.runtime, self.core.heartbeat_period());
        let mut due = runtime.now() + period;
        loop {
            runtime.sleep(due.saturating_sub(runtime.now())).await;
            // Measure from the send time, as the requested TTL does: the heartbeat may queue behind megabytes of
            // prewrites.
            due = runtime.now() + period;
            Box::pin(self.core.heartbeat(self.start_ts, self.begun, &self.primary)).await;
        }
    }
}

/// True if the request may have taken effect despite the error.
pub(super) fn is_undetermined(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { .. } | ClientError::Protocol { .. })
}
