//! The first phase of a commit: one prewrite for each range, all at once.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_client::RangeLocation;
use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::{PrewriteRequest, PrewriteResponse};
use cribwork_types::Timestamp;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;

use super::call::Call;
use super::error::lock_of;
use super::resolver::Caller;
use super::{GoError, Transaction};

/// The combined state of one transaction's prewrites.
#[derive(Default)]
pub(super) struct Progress {
    /// Whether the transaction still uses async commit.
    pub(super) async_commit: bool,
    /// Whether the transaction still uses 1PC.
    pub(super) one_phase: bool,
    pub(super) min_commit_ts: u64,
    pub(super) one_phase_commit_ts: u64,
    /// Whether a prewrite that could have committed the transaction got no response before the call failed.
    pub(super) undetermined: bool,
    /// Whether a one-phase prewrite ended in an RPC error.
    pub(super) one_phase_unanswered: bool,
    /// Whether the failure of one batch has cancelled the others. Their RPC errors do not count then.
    cancelled: bool,
    /// For each key, the async and one-phase prewrites that may have taken effect. client-go does not track this.
    deciding: BTreeMap<Bytes, u32>,
}

impl Progress {
    /// Whether prewrites that the stores have not refused suffice to commit a transaction that locks `keys`.
    pub(super) fn may_have_committed(&self, keys: &[Bytes]) -> bool {
        let is_open = |key| self.deciding.get(key).is_some_and(|count| *count > 0);
        !keys.is_empty() && keys.iter().all(is_open)
    }

    fn update_deciding(&mut self, keys: &[Bytes], update: impl Fn(u32) -> u32) {
        for key in keys {
            let count = self.deciding.entry(key.clone()).or_default();
            *count = update(*count);
        }
    }
}

/// The first phase of one transaction.
pub(super) struct Prewrite<'t> {
    transaction: &'t Transaction,
    primary: &'t Bytes,
    /// The keys that get a lock. `CheckNotExists` keys are not among them.
    locked: &'t [Bytes],
    lock_ttl_ms: u64,
    max_commit_ts: u64,
    progress: Mutex<Progress>,
}

impl<'t> Prewrite<'t> {
    pub(super) fn new(
        transaction: &'t Transaction,
        primary: &'t Bytes,
        locked: &'t [Bytes],
    ) -> Self {
        let options = transaction.options;
        let (async_commit, one_phase) = (options.async_commit, options.one_phase);
        let progress = Mutex::new(Progress { async_commit, one_phase, ..Progress::default() });
        let lock_ttl_ms = transaction.lock_ttl_ms();
        Self { transaction, primary, locked, lock_ttl_ms, max_commit_ts: 0, progress }
    }

    pub(super) async fn run(mut self) -> (Progress, Result<(), GoError>) {
        let Transaction { client, options, start_ts, begun, mutations, .. } = self.transaction;
        let mut call = self.transaction.call();
        if options.async_commit || options.one_phase {
            // The commit timestamp must exceed that of every transaction that ended before this commit began.
            match client.timestamp(&mut call).await {
                Ok(now) => self.progress.get_mut().min_commit_ts = now + 1,
                Err(error) => return (self.progress.into_inner(), Err(error)),
            }
            let ahead_ms = (begun.elapsed() + options.safe_window).as_millis() as u64;
            self.max_commit_ts = start_ts + Timestamp::new(ahead_ms, 0).get();
        }
        let result = self.send_keys(call, mutations.keys().cloned().collect(), false).await;
        (self.progress.into_inner(), result)
    }

    /// Prewrites `keys` in one batch for each range. The first failure cancels the other batches.
    fn send_keys(
        &self,
        mut call: Call,
        keys: Vec<Bytes>,
        regrouped: bool,
    ) -> BoxFuture<'_, Result<(), GoError>> {
        async move {
            let groups = self.transaction.client.group(&mut call, keys).await?;
            let several = groups.len() > 1;
            self.progress.lock().one_phase &= !several;
            let batches = groups.into_iter().map(|(route, keys)| {
                // After a split the client no longer knows how many keys a range has.
                let txn_size = if regrouped { u64::MAX } else { keys.len() as u64 };
                self.send_batch(call.clone(), route, keys, txn_size)
            });
            let result = try_join_all(batches).await;
            self.progress.lock().cancelled |= several && result.is_err();
            result.map(drop)
        }
        .boxed()
    }

    async fn send_batch(
        &self,
        mut call: Call,
        route: RangeLocation,
        keys: Vec<Bytes>,
        txn_size: u64,
    ) -> Result<(), GoError> {
        call.rpc_errors = 0;
        let request = self.request(&keys, txn_size);
        let result = self.repeat(&mut call, route, keys, &request).await;
        let mut progress = self.progress.lock();
        let decides = progress.async_commit || progress.one_phase;
        progress.undetermined |=
            result.is_err() && call.rpc_errors > 0 && decides && !progress.cancelled;
        result
    }

    /// Sends `request` until it succeeds, fails, or its keys lie in other ranges.
    async fn repeat(
        &self,
        call: &mut Call,
        mut route: RangeLocation,
        keys: Vec<Bytes>,
        request: &PrewriteRequest,
    ) -> Result<(), GoError> {
        let Transaction { client, options, start_ts, .. } = self.transaction;
        loop {
            let Some(response) = self.attempt(call, &route, &keys, request).await? else {
                let mut groups = client.group(call, keys.clone()).await?;
                match groups.pop().filter(|_| groups.is_empty()) {
                    Some((same, _)) if same.range.epoch == route.range.epoch => route = same,
                    _ => return self.send_keys(call.clone(), keys, true).await,
                }
                continue;
            };
            if response.errors.is_empty() {
                return self.accept(&keys, request, &response);
            }
            let locks: Vec<_> =
                response.errors.into_iter().map(lock_of).collect::<Result<_, _>>()?;
            if !options.pessimistic && locks.iter().any(|lock| lock.lock_version > *start_ts) {
                return Err(GoError::WriteConflict);
            }
            let resolution = client.resolve_locks(call, locks, Caller::Blocked(*start_ts)).await;
            call.wait_for_lock(resolution?.wait_ms).await?;
        }
    }

    /// Sends `request` on one route, and tracks whether it may have taken effect.
    async fn attempt(
        &self,
        call: &mut Call,
        route: &RangeLocation,
        keys: &[Bytes],
        request: &PrewriteRequest,
    ) -> Result<Option<PrewriteResponse>, GoError> {
        let weight = u32::from(request.use_async_commit || request.try_one_pc);
        // Counted before it is sent: a cancelled batch never gets to its response.
        self.progress.lock().update_deciding(keys, |count| count + weight);
        let rpc_errors = call.rpc_errors;
        let result = self.transaction.client.send(call, route, request).await;
        let mut progress = self.progress.lock();
        if call.rpc_errors > rpc_errors {
            progress.one_phase_unanswered |= request.try_one_pc;
            self.transaction.client.findings.count("prewrite_rpc_errors");
        } else if !matches!(&result, Ok(Some(response)) if response.errors.is_empty()) {
            progress.update_deciding(keys, |count| count - weight);
        }
        result
    }

    fn request(&self, keys: &[Bytes], txn_size: u64) -> PrewriteRequest {
        let Transaction { options, start_ts, for_update_ts, mutations, .. } = self.transaction;
        let progress = self.progress.lock();
        // An optimistic transaction sends an action too: only `for_update_ts` distinguishes the two modes.
        let action = match options.pessimistic {
            true => PessimisticAction::DoPessimisticCheck,
            false => PessimisticAction::SkipPessimisticCheck,
        };
        let mut lock_ttl = self.lock_ttl_ms;
        if progress.async_commit && options.pessimistic {
            let window_ms = Timestamp(self.max_commit_ts - start_ts).physical_ms();
            lock_ttl = lock_ttl.max(window_ms + 1);
        }
        let names_secondaries = progress.async_commit && keys.contains(self.primary);
        let secondaries =
            self.locked.iter().filter(|key| names_secondaries && *key != self.primary);
        PrewriteRequest {
            mutations: keys.iter().map(|key| mutations[key].clone()).collect(),
            primary_lock: self.primary.clone(),
            start_version: *start_ts,
            lock_ttl,
            pessimistic_actions: vec![action.into(); keys.len()],
            txn_size,
            for_update_ts: *for_update_ts,
            min_commit_ts: progress.min_commit_ts.max(start_ts.max(for_update_ts) + 1),
            max_commit_ts: self.max_commit_ts,
            use_async_commit: progress.async_commit,
            secondaries: secondaries.cloned().collect(),
            try_one_pc: progress.one_phase,
            ..Default::default()
        }
    }

    /// Handles a successful response. A zero in place of the requested timestamp means a fallback to 2PC.
    fn accept(
        &self,
        keys: &[Bytes],
        request: &PrewriteRequest,
        response: &PrewriteResponse,
    ) -> Result<(), GoError> {
        let findings = &self.transaction.client.findings;
        let PrewriteResponse { min_commit_ts, one_pc_commit_ts, .. } = *response;
        let mut progress = self.progress.lock();
        let is_corrupt = match progress.one_phase {
            true => one_pc_commit_ts == 0 && min_commit_ts != 0,
            false => one_pc_commit_ts != 0,
        };
        if is_corrupt {
            let (start_ts, one_phase) = (request.start_version, request.try_one_pc);
            let what = format!("prewrite of {start_ts}, try_one_pc {one_phase}, gets {response:?}");
            return Err(findings.violation(what));
        }
        progress.one_phase_commit_ts = one_pc_commit_ts;
        progress.min_commit_ts = progress.min_commit_ts.max(min_commit_ts);
        let decides = request.use_async_commit || request.try_one_pc;
        if decides && min_commit_ts == 0 && one_pc_commit_ts == 0 {
            findings.count("fallbacks");
            (progress.async_commit, progress.one_phase) = (false, false);
            progress.update_deciding(keys, |_| 0);
        }
        Ok(())
    }
}
