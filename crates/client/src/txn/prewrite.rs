//! The prewrite phase: locks every key. With 1PC or async commit it also commits the transaction.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use cribwork_proto::kvrpcpb::{LockInfo, Mutation, Op, PrewriteRequest, PrewriteResponse};
use cribwork_proto::one_shot::{WITH_EXPIRY, is_too_new};
use cribwork_types::Timestamp;
use cribwork_types::mutant;

use super::commit::{Committed, Committer, is_undetermined};
use super::one_shot::not_agreed;
use super::refresh::{for_one_round, read_only};
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::send::{REQUEST_BYTES_MAX, REQUEST_KEYS_MAX};

/// How long a transaction that holds locks waits for another one if a deadlock is possible. Several times the duration
/// of a commit.
pub(super) const DEADLOCK_WAIT: Duration = Duration::from_millis(100);

/// How long past the lock TTL a transaction that holds locks waits for a dead client's lock. Allows for clock error and
/// the polling interval.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// Most keys in an async commit: the primary lock lists all of them, and recovery after a client crash checks each one.
const ASYNC_KEYS_MAX: usize = 256;
/// Most total bytes of those keys. Both limits match TiKV's Go client.
const ASYNC_KEY_BYTES_MAX: usize = 4096;

/// The result of the prewrite phase.
pub(super) enum Prewritten {
    /// The prewrites committed the transaction.
    Committed(Committed),
    /// Every key is locked. The commit timestamp must be at least `min_commit_ts`.
    Locked { min_commit_ts: Timestamp },
}

/// The fast commit protocols that a transaction may use.
#[derive(Clone, Copy)]
pub(super) struct FastPaths {
    /// 1PC, if one request carries all keys.
    one_phase: bool,
    /// Async commit.
    async_commit: bool,
}

impl FastPaths {
    pub(super) fn of(mutations: &[Mutation], reads: &[ReadSpan]) -> Self {
        let checks = mutations.iter().filter(|mutation| mutation.op() == Op::CheckNotExists);
        let checks = checks.count();
        let key_bytes: usize = mutations.iter().map(|mutation| mutation.key.len()).sum();
        Self {
            // A transaction with only existence checks has nothing to commit.
            one_phase: checks < mutations.len(),
            // No lock tells recovery that an existence check has passed, or that the reads were still valid.
            async_commit: checks == 0
                && reads.is_empty()
                && mutations.len() <= ASYNC_KEYS_MAX
                && key_bytes <= ASYNC_KEY_BYTES_MAX,
        }
    }
}

/// The commit protocol that a prewrite request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommitProtocol {
    /// 1PC: the request has all keys and commits them.
    OnePhase,
    /// The request has all keys and the reads. The leader commits it, or else only locks.
    OneRound,
    /// Async commit: the transaction is committed once all keys are locked.
    Async,
    /// Two-phase commit: the request only locks.
    TwoPhase,
}

/// A summary of the prewrite responses so far.
#[derive(Default)]
struct Tally {
    min_commit_ts: u64,
    /// True if the transaction needs the second phase.
    undecided: bool,
}

impl Committer {
    /// Returns the protocol for a request with these mutations.
    fn protocol(&self, group: &[Mutation]) -> CommitProtocol {
        let has_all = group.len() == self.mutations.len();
        match self.fast_paths {
            FastPaths { one_phase: true, .. } if has_all => match self.reads.is_empty() {
                true => CommitProtocol::OnePhase,
                false => CommitProtocol::OneRound,
            },
            FastPaths { async_commit: true, .. } => CommitProtocol::Async,
            FastPaths { .. } => CommitProtocol::TwoPhase,
        }
    }

    fn prewrite_request(&self, group: &[Mutation]) -> PrewriteRequest {
        let protocol = self.protocol(group);
        if protocol != CommitProtocol::TwoPhase {
            self.may_decide.store(true, Ordering::Relaxed);
        }
        let has_primary = group.iter().any(|mutation| mutation.key == self.primary);
        let others = || self.mutations.iter().map(|mutation| &mutation.key);
        let secondaries: Vec<Bytes> = match protocol == CommitProtocol::Async && has_primary {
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
        let reads =
            (protocol == CommitProtocol::OneRound).then(|| for_one_round(&self.reads)).flatten();
        let read_ts = reads.as_ref().map_or(0, |it| it.read_ts);
        let expires = group.iter().any(|it| it.ttl_ms != 0 || it.deadline_ms != 0);
        PrewriteRequest {
            assertion_level: if expires { WITH_EXPIRY } else { 0 },
            mutations: group.to_vec(),
            reads,
            primary_lock: self.primary.clone(),
            start_version: self.start_ts.get(),
            lock_ttl: self.core.lock_ttl_ms(self.begun),
            txn_size: self.mutations.len() as u64,
            // A non-zero value lets readers push the commit timestamp instead of waiting.
            min_commit_ts: self.start_ts.get().max(for_update_ts).max(read_ts) + 1,
            for_update_ts,
            pessimistic_actions,
            for_update_ts_constraints: (0..).zip(group).filter_map(constraint).collect(),
            try_one_pc: protocol == CommitProtocol::OnePhase,
            use_async_commit: protocol == CommitProtocol::Async,
            secondaries,
            ..Default::default()
        }
    }

    /// Prewrites every key. An error comes with the mutations that are known not to be prewritten.
    pub(super) async fn prewrite(
        &self,
        call: &mut Call,
    ) -> Result<Prewritten, (ClientError, Vec<Mutation>)> {
        // Prewrite the primary first even if it has a pessimistic lock: its last heartbeat may be a full period old,
        // and the next one a period away.
        let (mut pending, mut later) = primary_first(self.mutations.to_vec(), &self.primary);
        let mut tally = Tally::default();
        let mut met_locks_at = None;
        let request = |group: &[Mutation]| self.prewrite_request(group);
        let has_response = AtomicBool::new(false);
        let count = |group: &[Mutation], response: &PrewriteResponse| {
            has_response.store(true, Ordering::Relaxed);
            self.progress.written(group, &response.errors);
        };
        loop {
            let sent = std::mem::take(&mut pending);
            let responses = self.core.send_locking(call, sent, &self.primary, request, count).await;
            let responses = responses.map_err(|error| match error {
                // Every request was refused or never sent. A rollback would only add writes to an overload.
                ClientError::Timeout { .. } if !has_response.load(Ordering::Relaxed) => {
                    (error, self.mutations.to_vec())
                }
                error => (error, Vec::new()),
            })?;
            let mut locks = Vec::new();
            let mut failure = None;
            for (group, response) in responses {
                if response.errors.is_empty() {
                    if let Some(commit_ts) = tally.add(self.protocol(&group), &response) {
                        let committed = Committed { commit_ts, rest: Vec::new() };
                        return Ok(Prewritten::Committed(committed));
                    }
                    continue;
                }
                // A prewrite is atomic, so this group has written no locks.
                pending.extend(group);
                for error in response.errors {
                    let is_too_new = is_too_new(&error.abort);
                    match if is_too_new { Err(not_agreed()) } else { key_failure(error) } {
                        Ok(lock) => locks.push(lock),
                        Err(error) => {
                            // These keys may be locked despite the error, now or later.
                            call.lost |= is_undetermined(&error);
                            failure = failure.or(Some(self.marked(error)));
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
                // Restart the lock wait: while the primary waited, this transaction blocked no other.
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

    /// Marks a conflict on a key that the transaction does not write. The check of its reads has found that.
    fn marked(&self, error: ClientError) -> ClientError {
        let is_written = |key: &Bytes| {
            self.mutations.iter().any(|it| it.key == key && it.op() != Op::CheckNotExists)
        };
        match &error {
            ClientError::Conflict(conflict)
                if !self.reads.is_empty() && !is_written(&conflict.key) =>
            {
                read_only(error)
            }
            _ => error,
        }
    }

    /// Returns the wait policy for `locks`. `met` is when the first lock was encountered, on the runtime's clock.
    fn waiter(&self, locks: &[LockInfo], met: Duration, holds_locks: bool) -> Waiter {
        let gives_way_at = holds_locks.then_some(met + DEADLOCK_WAIT);
        // The holder of a pessimistic lock may be waiting to read a key that this transaction has locked. No deadlock
        // detector sees that cycle, whichever is older. The holder also commits after this one's start, so waiting
        // rarely helps.
        let ahead = locks.iter().any(|lock| lock.lock_type() == Op::PessimisticLock);
        // A younger committing transaction also commits after this one's start. Wait for it anyway, because it may
        // abort or its client may be dead. By this deadline it has aborted or its lock has expired, unless its client
        // never aborts or uses a long TTL. The deadline is needed because this transaction's locks block others
        // meanwhile.
        let expired_by = holds_locks.then_some(met + self.core.options.lock_ttl + EXPIRY_MARGIN);
        let limits = [self.limits.waits_until(met).or(expired_by), gives_way_at.filter(|_| ahead)];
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

/// Splits `mutations` into those to lock first and the rest. If they may need several requests, the primary goes first:
/// the rest can take longer than the lock TTL, and a reader that then finds no primary lock rolls the transaction back.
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
    /// Adds a successful response. Returns the commit timestamp if it committed the transaction with 1PC.
    fn add(&mut self, protocol: CommitProtocol, response: &PrewriteResponse) -> Option<Timestamp> {
        let may_commit = matches!(protocol, CommitProtocol::OnePhase | CommitProtocol::OneRound);
        if may_commit && response.one_pc_commit_ts > 0 {
            return Some(Timestamp(response.one_pc_commit_ts));
        }
        // Zero means that the store declined async commit.
        self.undecided |= protocol != CommitProtocol::Async || response.min_commit_ts == 0;
        self.min_commit_ts = match self.min_commit_ts {
            known if known > 0 && mutant!("async-commit-too-low") => {
                known.min(response.min_commit_ts)
            }
            known => known.max(response.min_commit_ts),
        };
        None
    }
}
