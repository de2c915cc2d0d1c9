//! A transaction as the application sees it: its options and its buffer of mutations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{Context, Mutation, Op};
use tokio::time::Instant;

use super::call::Call;
use super::pessimistic::Heartbeat;
use super::{GoClient, GoError};

/// How one transaction runs, and what goes wrong in its client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) pessimistic: bool,
    pub(crate) async_commit: bool,
    pub(crate) one_phase: bool,
    /// How long a lock lives after it is written.
    pub(crate) lock_ttl: Duration,
    /// How far `max_commit_ts` lies ahead when the commit begins.
    pub(crate) safe_window: Duration,
    /// Percentage of requests that end in an injected RPC error.
    pub(crate) rpc_error_percent: u64,
    /// How long the client stalls between the two phases of its commit.
    pub(crate) stall: Duration,
}

/// Each key is written at most once, and is not read afterwards.
pub(crate) struct Transaction {
    pub(super) client: Arc<GoClient>,
    pub(super) options: Options,
    pub(super) start_ts: u64,
    pub(super) begun: Instant,
    /// Names the transactions whose locks its reads ignore or read through.
    pub(super) read_context: Context,
    pub(super) mutations: BTreeMap<Bytes, Mutation>,
    /// The key of its first pessimistic lock.
    pub(super) primary: Option<Bytes>,
    /// Zero until it asks for a pessimistic lock.
    pub(super) for_update_ts: u64,
    pub(super) heartbeat: Option<Heartbeat>,
}

impl Transaction {
    pub(crate) async fn begin(client: &Arc<GoClient>, options: Options) -> Result<Self, GoError> {
        let start_ts = client.timestamp(&mut Call::new(0)).await?;
        Ok(Self {
            client: client.clone(),
            options,
            start_ts,
            begun: Instant::now(),
            read_context: Context::default(),
            mutations: BTreeMap::new(),
            primary: None,
            for_update_ts: 0,
            heartbeat: None,
        })
    }

    pub(crate) fn start_ts(&self) -> u64 {
        self.start_ts
    }

    /// Reads a key. A pessimistic transaction locks it, and reads its newest value.
    pub(crate) async fn get(&mut self, key: &Bytes) -> Result<Option<Bytes>, GoError> {
        match self.options.pessimistic {
            true => self.lock_key(key, false).await,
            false => self.snapshot_get(key).await,
        }
    }

    pub(crate) async fn put(&mut self, key: &Bytes, value: Bytes) -> Result<(), GoError> {
        self.write(Op::Put, key, value).await
    }

    /// Writes a key that must be absent.
    pub(crate) async fn insert(&mut self, key: &Bytes, value: Bytes) -> Result<(), GoError> {
        self.write(Op::Insert, key, value).await
    }

    pub(crate) async fn delete(&mut self, key: &Bytes) -> Result<(), GoError> {
        self.write(Op::Del, key, Bytes::new()).await
    }

    /// Keeps other transactions from writing a key.
    pub(crate) async fn lock(&mut self, key: &Bytes) -> Result<(), GoError> {
        self.write(Op::Lock, key, Bytes::new()).await
    }

    /// Requires that a key is absent. client-go sends this when an optimistic transaction inserts a key and deletes it
    /// again.
    pub(crate) fn check_not_exists(&mut self, key: &Bytes) {
        self.buffer(Op::CheckNotExists, key, Bytes::new());
    }

    /// A pessimistic transaction locks every key that it writes, as TiDB does for rows: the server checks no conflict
    /// on its other keys.
    async fn write(&mut self, op: Op, key: &Bytes, value: Bytes) -> Result<(), GoError> {
        if self.options.pessimistic && !self.mutations.contains_key(key) {
            self.lock_key(key, op == Op::Insert).await?;
        }
        self.buffer(op, key, value);
        Ok(())
    }

    pub(super) fn buffer(&mut self, op: Op, key: &Bytes, value: Bytes) {
        let mutation = Mutation { op: op.into(), key: key.clone(), value, ..Default::default() };
        self.mutations.insert(key.clone(), mutation);
    }

    pub(super) fn call(&self) -> Call {
        Call::new(self.options.rpc_error_percent)
    }

    /// The TTL of a lock that is written now. It counts from the start timestamp.
    pub(super) fn lock_ttl_ms(&self) -> u64 {
        (self.begun.elapsed() + self.options.lock_ttl).as_millis() as u64
    }
}
