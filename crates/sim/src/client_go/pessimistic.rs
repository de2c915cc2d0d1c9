//! Pessimistic locks: acquisition, TTL heartbeat and rollback.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    Assertion, Mutation, Op, PessimisticLockRequest, PessimisticLockResponse,
    PessimisticRollbackRequest, TxnHeartBeatRequest,
};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::call::Call;
use super::error::lock_of;
use super::resolver::Caller;
use super::{GoError, Transaction};

/// How long a transaction waits for the lock of a live one.
const LOCK_WAIT: Duration = Duration::from_millis(1500);
/// The client does not resolve a lock that changed owner less than this many milliseconds ago.
const RECENT_LOCK_MS: u64 = 300;

/// The task that extends the TTL of a primary lock. It ends with its transaction.
pub(super) struct Heartbeat(JoinHandle<()>);

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Transaction {
    /// Locks `key` and returns its newest value. After a write conflict it asks again with a newer `for_update_ts`, as
    /// TiDB does.
    pub(super) async fn lock_key(
        &mut self,
        key: &Bytes,
        must_be_absent: bool,
    ) -> Result<Option<Bytes>, GoError> {
        let mut call = self.call();
        let assertion = if must_be_absent { Assertion::NotExist } else { Assertion::None };
        let mut request = PessimisticLockRequest {
            mutations: vec![Mutation {
                op: Op::PessimisticLock.into(),
                key: key.clone(),
                assertion: assertion.into(),
                ..Default::default()
            }],
            primary_lock: self.primary.get_or_insert_with(|| key.clone()).clone(),
            start_version: self.start_ts,
            is_first_lock: self.mutations.is_empty(),
            return_values: true,
            ..Default::default()
        };
        // A request that fails may still have left its lock, which the rollback then removes.
        self.buffer(Op::Lock, key, Bytes::new());
        let response = loop {
            self.for_update_ts = self.client.timestamp(&mut call).await?;
            request.for_update_ts = self.for_update_ts;
            request.min_commit_ts = self.for_update_ts + 1;
            match self.acquire(&mut call, key, &mut request).await {
                Err(GoError::WriteConflict) => call.check("write conflicts")?,
                other => break other?,
            }
        };
        if self.heartbeat.is_none() {
            self.heartbeat = Some(self.keep_alive(request.primary_lock));
        }
        match (&response.values[..], &response.not_founds[..], &response.results[..]) {
            ([value], [not_found], []) => Ok((!not_found).then(|| value.clone())),
            _ => {
                let what = format!("a lock on one key with return_values gets {response:?}");
                Err(self.client.findings.violation(what))
            }
        }
    }

    /// Repeats `request` until it has the lock. The store does the waiting, so the client does not pause.
    async fn acquire(
        &self,
        call: &mut Call,
        key: &Bytes,
        request: &mut PessimisticLockRequest,
    ) -> Result<PessimisticLockResponse, GoError> {
        let until = Instant::now() + LOCK_WAIT;
        loop {
            let left_ms = until.saturating_duration_since(Instant::now()).as_millis() as i64;
            request.wait_timeout = if left_ms > 0 { left_ms } else { -1 };
            request.lock_ttl = self.lock_ttl_ms();
            let response = self.client.send_to_key(call, key, &*request).await?;
            if response.errors.is_empty() {
                return Ok(response);
            }
            let mut locks: Vec<_> =
                response.errors.into_iter().map(lock_of).collect::<Result<_, _>>()?;
            locks.retain(|lock| !(1..RECENT_LOCK_MS).contains(&lock.duration_to_last_update_ms));
            let resolution = self.client.resolve_locks(call, locks, Caller::Locker).await?;
            if resolution.wait_ms > 0 && Instant::now() >= until {
                return Err(GoError::Failed("lock wait timeout".to_owned()));
            }
            call.check("a key is locked")?;
        }
    }

    fn keep_alive(&self, primary: Bytes) -> Heartbeat {
        let (client, options, begun) = (self.client.clone(), self.options, self.begun);
        let mut request = TxnHeartBeatRequest {
            primary_lock: primary,
            start_version: self.start_ts,
            ..Default::default()
        };
        Heartbeat(tokio::spawn(async move {
            loop {
                tokio::time::sleep(options.lock_ttl / 2).await;
                request.advise_lock_ttl = (begun.elapsed() + options.lock_ttl).as_millis() as u64;
                let mut call = Call::new(options.rpc_error_percent);
                let response = client.send_to_key(&mut call, &request.primary_lock, &request).await;
                if response.is_ok_and(|response| response.error.is_some()) {
                    return;
                }
            }
        }))
    }

    /// Ends a transaction that has prewritten nothing. Locks that the client cannot remove expire.
    pub(crate) async fn rollback(mut self) {
        self.heartbeat = None;
        if self.for_update_ts == 0 {
            return;
        }
        let (start_version, for_update_ts) = (self.start_ts, self.for_update_ts);
        let request =
            |keys| PessimisticRollbackRequest { context: None, start_version, for_update_ts, keys };
        let keys = self.mutations.keys().cloned().collect();
        let _ = self.client.send_to_keys(&mut self.call(), keys, request).await;
    }
}
