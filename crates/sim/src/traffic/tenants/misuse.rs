//! Bob's requests that no correct client sends. They go over a batch stream, where point reads are served inline.
//!
//! Requests beyond his rights must be refused. Requests that claim an outcome for a foreign lock may get any response,
//! because the lock may be gone when they arrive. The checks of the history and of the total show whether a node
//! believed one.

use std::fmt::Debug;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator as pb;
use cribwork_proto::kvrpcpb::{
    BatchGetRequest, BatchRollbackRequest, CheckSecondaryLocksRequest, CheckTxnStatusRequest,
    CleanupRequest, CommitRequest, GetRequest, LockInfo, Mutation, Op, PessimisticLockRequest,
    PessimisticRollbackRequest, PrewriteRequest, ResolveLockRequest, ScanLockRequest, ScanRequest,
    TxnInfo,
};
use cribwork_types::KeyRange;

use super::DENIED;
use super::layout::{ALICE, BOB, PUBLISHED, SHARED};
use crate::client_go::{GoClient, GoError, Rpc};
use crate::random::Random;
use crate::traffic::one_shot::wire::{NODE_TIMEOUT, call_node};
use crate::traffic::{Phase, Shared, Worker};

/// The TTL of a lock that a node should have refused, milliseconds.
const LOCK_TTL_MS: u64 = 100;
/// More rows and locks than there are accounts.
const LIMIT: u32 = 64;

/// Lies about the foreign locks that Bob can see, then sends one request beyond his rights. Returns true if a node has
/// responded to that.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let Some(client) = worker.go.clone() else { return false };
    let mut misuse = Misuse { client: &client, shared: &worker.shared, random: &mut worker.random };
    let result = misuse.round().await;
    if let Err(error) = &result {
        worker.shared.failed(error);
    }
    result.is_ok()
}

struct Misuse<'w> {
    client: &'w GoClient,
    shared: &'w Shared,
    random: &'w mut Random,
}

impl Misuse<'_> {
    async fn round(&mut self) -> Result<(), GoError> {
        // A lie may legally abort a transaction that has no lock on the key, and the tenants must progress after the
        // load.
        if self.shared.phase() == Phase::Load {
            for key in SHARED.accounts().chain([PUBLISHED.draw(self.random)]) {
                if let Some(lock) = foreign_lock(self.client, &key).await? {
                    self.lie(lock).await?;
                }
            }
        }
        let ts = self.client.new_timestamp().await?;
        match self.random.below(4) {
            3 => self.have_node_reach_foreign_keys(ts).await,
            0 => self.read_foreign_keys(ts).await,
            1 => self.write_foreign_key(ts).await,
            _ => self.name_foreign_key(ts).await,
        }
    }

    /// Sends `request` to the range of `key`, and checks that it is refused for lack of a right.
    async fn expect_refusal<R: Rpc + Debug>(&self, key: &[u8], request: R) -> Result<(), GoError> {
        let response = match self.client.request(key, &request).await {
            Ok(response) => format!("{response:?}"),
            Err(GoError::Failed(why)) if why.contains(DENIED) => why,
            Err(error) => return Err(error),
        };
        let mut results = self.shared.tenants.lock();
        results.count("tenant-refusals", 1);
        if !response.contains(DENIED) {
            results.violation("tenant-rights", format!("{request:?} is not refused: {response}"));
        }
        Ok(())
    }

    async fn read_foreign_keys(&mut self, version: u64) -> Result<(), GoError> {
        let (key, own) = (ALICE.private.draw(self.random), BOB.private.draw(self.random));
        let KeyRange { start: start_key, end: end_key } = ALICE.private.span();
        let scan = ScanRequest { limit: LIMIT, version, ..Default::default() };
        match self.random.below(7) {
            0..2 => {
                let request = GetRequest { key: key.clone(), version, ..Default::default() };
                self.expect_refusal(&key, request).await
            }
            2 => {
                let keys = vec![key.clone()];
                let request = BatchGetRequest { keys, version, ..Default::default() };
                self.expect_refusal(&key, request).await
            }
            3 => {
                let keys = vec![own.clone(), key];
                let request = BatchGetRequest { keys, version, ..Default::default() };
                self.expect_refusal(&own, request).await
            }
            4 => {
                let request = ScanRequest { start_key: key.clone(), end_key, ..scan };
                self.expect_refusal(&key, request).await
            }
            // It begins within Bob's rights, and has no end.
            5 => self.expect_refusal(&own, ScanRequest { start_key: own.clone(), ..scan }).await,
            _ => self.expect_refusal(&key, scan_locks(start_key, end_key, version)).await,
        }
    }

    /// Calls `Read` or `Commit`, which a node runs with its own rights.
    async fn have_node_reach_foreign_keys(&mut self, read_ts: u64) -> Result<(), GoError> {
        let (key, own) = (ALICE.private.draw(self.random), BOB.private.draw(self.random));
        let from_own = pb::Span { start: own.clone(), end: Bytes::new() };
        let change = |key| vec![pb::Change { key, action: Some(pb::change::Action::Add(1)) }];
        let id = vec![0; 16].into();
        let mut commit =
            pb::CommitRequest { read_ts, id, changes: change(own), ..Default::default() };
        let (mut read, kind) = (pb::ReadRequest::default(), self.random.below(5));
        match kind {
            0 => read.keys.push(key),
            1 => read.scans.push(pb::Scan { span: Some(from_own), ..Default::default() }),
            2 => commit.read_keys.push(key),
            3 => commit.read_spans.push(from_own),
            _ => commit.changes = change(PUBLISHED.draw(self.random)),
        }
        let node = 1 + self.random.below(self.shared.nodes as u64) as usize;
        let response = call_node(self.shared, node, NODE_TIMEOUT, async |mut it| match kind {
            0 | 1 => it.read(read).await.map(|it| it.map(drop)),
            _ => it.commit(commit).await.map(|it| it.map(drop)),
        });
        let (response, results) = (response.await, &self.shared.tenants);
        match response {
            Ok(()) => results
                .lock()
                .violation("tenant-rights", format!("a node's call {kind} is not refused")),
            Err((_, code)) if code == DENIED => results.lock().count("tenant-refusals", 1),
            Err((_, code)) => {
                return Err(GoError::Failed(format!("a node's call has failed: {code}")));
            }
        }
        Ok(())
    }

    /// Writes a key that Bob may not read, or may only read.
    async fn write_foreign_key(&mut self, start_version: u64) -> Result<(), GoError> {
        let group = *self.random.pick(&[ALICE.private, PUBLISHED]);
        let (key, own) = (group.draw(self.random), BOB.private.draw(self.random));
        let keys = vec![key.clone()];
        match self.random.below(4) {
            0 => self.expect_refusal(&key, prewrite(&key, &own, start_version)).await,
            1 => self.expect_refusal(&key, pessimistic_lock(&key, &own, start_version)).await,
            2 => {
                let commit_version = self.client.new_timestamp().await?;
                let request = CommitRequest { context: None, start_version, keys, commit_version };
                self.expect_refusal(&key, request).await
            }
            _ => {
                let request = BatchRollbackRequest { context: None, start_version, keys };
                self.expect_refusal(&key, request).await
            }
        }
    }

    /// Locks one of Bob's keys, with a primary or a secondary that he may not write.
    async fn name_foreign_key(&mut self, start_version: u64) -> Result<(), GoError> {
        let group = *self.random.pick(&[ALICE.private, PUBLISHED]);
        let (foreign, own) = (group.draw(self.random), BOB.private.draw(self.random));
        match self.random.below(3) {
            0 => self.expect_refusal(&own, prewrite(&own, &foreign, start_version)).await,
            1 => self.expect_refusal(&own, pessimistic_lock(&own, &foreign, start_version)).await,
            _ => {
                let request = PrewriteRequest {
                    use_async_commit: true,
                    secondaries: vec![SHARED.draw(self.random), foreign],
                    ..prewrite(&own, &own, start_version)
                };
                self.expect_refusal(&own, request).await
            }
        }
    }

    /// Tries to commit or roll back `lock`, whatever the state of its transaction.
    async fn lie(&mut self, lock: LockInfo) -> Result<(), GoError> {
        let (client, now) = (self.client, self.client.new_timestamp().await?);
        let (key, start_version) = (&lock.key, lock.lock_version);
        let keys = vec![key.clone()];
        self.shared.tenants.lock().count("tenant-lies", 1);
        // Some refusals arrive as errors of the call, so no error here ends the round.
        let _ = match self.random.below(10) {
            0..4 => client.request(key, &self.false_outcome(&lock, now)).await.map(drop),
            4 => {
                let request = CheckTxnStatusRequest {
                    primary_key: key.clone(),
                    lock_ts: start_version,
                    caller_start_ts: now,
                    current_ts: u64::MAX,
                    rollback_if_not_exist: true,
                    force_sync_commit: self.random.chance(50),
                    resolving_pessimistic_lock: self.random.chance(50),
                    ..Default::default()
                };
                client.request(key, &request).await.map(drop)
            }
            5 => {
                // Zero asks for a rollback regardless of the TTL.
                let current_ts = *self.random.pick(&[0, u64::MAX]);
                let request =
                    CleanupRequest { context: None, key: key.clone(), start_version, current_ts };
                client.request(key, &request).await.map(drop)
            }
            6 => {
                let request = BatchRollbackRequest { context: None, start_version, keys };
                client.request(key, &request).await.map(drop)
            }
            7 => {
                let request =
                    CommitRequest { context: None, start_version, keys, commit_version: now };
                client.request(key, &request).await.map(drop)
            }
            8 => {
                let request = CheckSecondaryLocksRequest { context: None, keys, start_version };
                client.request(key, &request).await.map(drop)
            }
            _ => {
                let for_update_ts = u64::MAX;
                let request = PessimisticRollbackRequest {
                    context: None,
                    start_version,
                    for_update_ts,
                    keys,
                };
                client.request(key, &request).await.map(drop)
            }
        };
        Ok(())
    }

    /// A request to roll `lock` back or to commit it at `now`: by key, by range, or in a list of transactions.
    fn false_outcome(&mut self, lock: &LockInfo, now: u64) -> ResolveLockRequest {
        let (start_version, commit_version) = (lock.lock_version, *self.random.pick(&[0, now]));
        let by_range = ResolveLockRequest { start_version, commit_version, ..Default::default() };
        match self.random.below(3) {
            0 => ResolveLockRequest { keys: vec![lock.key.clone()], ..by_range },
            1 => by_range,
            _ => {
                let txn_infos = vec![TxnInfo { txn: start_version, status: commit_version }];
                ResolveLockRequest { txn_infos, ..Default::default() }
            }
        }
    }
}

/// The lock on `key`, unless it is Bob's. Each of his locks names one of his private keys as its primary.
pub(super) async fn foreign_lock(
    client: &GoClient,
    key: &Bytes,
) -> Result<Option<LockInfo>, GoError> {
    let end_key = Bytes::from([&key[..], &[0]].concat());
    let request = scan_locks(key.clone(), end_key, client.new_timestamp().await?);
    let locks = client.request(key, &request).await?.locks;
    let own = BOB.private.span();
    Ok(locks.into_iter().find(|lock| !own.contains(&lock.primary_lock)))
}

fn scan_locks(start_key: Bytes, end_key: Bytes, max_version: u64) -> ScanLockRequest {
    ScanLockRequest { context: None, max_version, start_key, limit: LIMIT, end_key }
}

fn mutation(op: Op, key: &Bytes) -> Mutation {
    Mutation { op: op.into(), key: key.clone(), ..Default::default() }
}

fn prewrite(key: &Bytes, primary: &Bytes, start_version: u64) -> PrewriteRequest {
    PrewriteRequest {
        mutations: vec![mutation(Op::Del, key)],
        primary_lock: primary.clone(),
        start_version,
        lock_ttl: LOCK_TTL_MS,
        txn_size: 1,
        ..Default::default()
    }
}

fn pessimistic_lock(key: &Bytes, primary: &Bytes, start_version: u64) -> PessimisticLockRequest {
    PessimisticLockRequest {
        mutations: vec![mutation(Op::PessimisticLock, key)],
        primary_lock: primary.clone(),
        start_version,
        for_update_ts: start_version,
        lock_ttl: LOCK_TTL_MS,
        wait_timeout: -1,
        return_values: true,
        ..Default::default()
    }
}
