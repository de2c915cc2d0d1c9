//! Finds the leader of a range: from the local replica, or else from the range directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{RaftError, Replica};
use cribwork_namespace::Failure;
use cribwork_types::{KeyRange, RuntimeExt, StoreId};
use parking_lot::Mutex;

use crate::errors::no_leader;
use crate::parts::EtcdParts;

/// How long one attempt waits for the local replica to learn a leader, or for the directory if there is such a replica.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long it waits for the directory otherwise.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(1);
/// One attempt in this many asks the directory although there is a local replica, which may be stale.
const DIRECTORY_EVERY: u32 = 8;
/// Maximum number of cached ranges.
const CACHED_MAX: usize = 4096;

pub(crate) struct Leaders {
    parts: Arc<EtcdParts>,
    /// What the directory has said, by start key.
    cached: Mutex<BTreeMap<Bytes, (KeyRange, StoreId)>>,
}

impl Leaders {
    pub(super) fn new(parts: Arc<EtcdParts>) -> Self {
        Self { parts, cached: Mutex::default() }
    }

    fn cached(&self, key: &Bytes) -> Option<(KeyRange, StoreId)> {
        let cached = self.cached.lock();
        let (_, found) = cached.range::<Bytes, _>(..=key).next_back()?;
        found.0.contains(key).then(|| found.clone())
    }

    /// Drops the cached leader for `key`, after a call to it has failed.
    pub(crate) fn forget(&self, key: &Bytes) {
        if let Some((span, _)) = self.cached(key) {
            self.cached.lock().remove(&span.start);
        }
    }

    /// The store that probably leads the range of the stored key `key`. `attempt` counts the caller's failures.
    pub(crate) async fn find(&self, key: &Bytes, attempt: u32) -> Result<StoreId, Failure> {
        let local = self.parts.multi.replica_for_key(key);
        if local.as_ref().is_some_and(|replica| replica.leads()) {
            return Ok(self.parts.store);
        }
        match self.cached(key) {
            Some((_, store)) => Ok(store),
            None => Box::pin(self.look_up(key, attempt)).await,
        }
    }

    /// As [`Leaders::find`], without the cache.
    pub(super) async fn look_up(&self, key: &Bytes, attempt: u32) -> Result<StoreId, Failure> {
        match self.parts.multi.replica_for_key(key).filter(|replica| replica.is_initialised()) {
            Some(_) if attempt % DIRECTORY_EVERY == DIRECTORY_EVERY - 1 => {
                self.ask_directory(key, LOCAL_TIMEOUT).await
            }
            Some(replica) => self.ask_replica(&replica).await,
            None => self.ask_directory(key, DIRECTORY_TIMEOUT).await,
        }
    }

    async fn ask_replica(&self, replica: &Arc<Replica>) -> Result<StoreId, Failure> {
        // Without a live leader this waits, and gives the range's election priority.
        match self.parts.runtime.timeout(LOCAL_TIMEOUT, replica.token()).await {
            Ok(Ok(_)) => Ok(self.parts.store),
            Ok(Err(RaftError::NotLeader { leader: Some(leader), .. })) => Ok(leader.store),
            Ok(Err(error)) => Err(no_leader(error)),
            Err(_) => Err(no_leader(format!("range {} has no leader", replica.range_id()))),
        }
    }

    async fn ask_directory(&self, key: &Bytes, limit: Duration) -> Result<StoreId, Failure> {
        let limit = self.parts.multi.timeout_for(limit, 1);
        let located = self.parts.runtime.timeout(limit, self.parts.directory.locate(key)).await;
        let located = located.map_err(no_leader)?.map_err(no_leader)?;
        let store = located.leader.ok_or_else(|| no_leader("the directory knows no leader"))?;
        let mut cached = self.cached.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.retain(|_, (span, _)| !span.overlaps(&located.span));
        cached.insert(located.span.start.clone(), (located.span, store));
        Ok(store)
    }
}
