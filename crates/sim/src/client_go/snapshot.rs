//! Reads at a transaction's start timestamp.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_client::RangeLocation;
use cribwork_proto::kvrpcpb::{BatchGetRequest, GetRequest, KvPair, LockInfo, ScanRequest};
use cribwork_types::{KeyRange, key};

use super::call::Call;
use super::error::lock_of;
use super::resolver::Caller;
use super::{GoError, Transaction};

/// Rows in one page of a scan: few, so that a scan takes several pages.
const PAGE_ROWS: u32 = 4;

/// client-go treats an empty value as an absent key.
fn present(value: Bytes) -> Option<Bytes> {
    Some(value).filter(|value| !value.is_empty())
}

impl Transaction {
    pub(super) async fn snapshot_get(&mut self, key: &Bytes) -> Result<Option<Bytes>, GoError> {
        let mut call = self.call();
        loop {
            let request = GetRequest {
                context: Some(self.read_context.clone()),
                key: key.clone(),
                version: self.start_ts,
                ..Default::default()
            };
            let response = self.client.send_to_key(&mut call, key, &request).await?;
            let Some(error) = response.error else { return Ok(present(response.value)) };
            self.resolve_and_wait(&mut call, vec![lock_of(*error)?], Caller::Get(self.start_ts))
                .await?;
        }
    }

    /// The values of those of `keys` that exist.
    pub(crate) async fn batch_get(
        &mut self,
        mut keys: Vec<Bytes>,
    ) -> Result<BTreeMap<Bytes, Bytes>, GoError> {
        let (mut call, mut rows) = (self.call(), BTreeMap::new());
        while !keys.is_empty() {
            let request = |keys| BatchGetRequest {
                context: Some(self.read_context.clone()),
                keys,
                version: self.start_ts,
                ..Default::default()
            };
            let asked = std::mem::take(&mut keys);
            let mut locks = Vec::new();
            for (batch, response) in self.client.send_to_keys(&mut call, asked, request).await? {
                // An error of the whole response leaves all its keys unread; that of a pair, only the locked key.
                if let Some(error) = response.error {
                    locks.push(lock_of(*error)?);
                    keys.extend(batch);
                    continue;
                }
                for KvPair { error, key, value, .. } in response.pairs {
                    match error.map(|error| lock_of(*error)).transpose()? {
                        Some(lock) => {
                            keys.push(lock.key.clone());
                            locks.push(lock);
                        }
                        None => rows.extend(present(value).map(|value| (key, value))),
                    }
                }
            }
            if !locks.is_empty() {
                self.resolve_and_wait(&mut call, locks, Caller::BatchGet(self.start_ts)).await?;
            }
        }
        Ok(rows)
    }

    /// The first `limit` rows of `span`, which has both bounds; the last ones if `reverse`. The buffer is not read.
    pub(crate) async fn scan(
        &mut self,
        mut span: KeyRange,
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>, GoError> {
        let mut rows = Vec::new();
        while span.start < span.end && rows.len() < limit {
            for pair in self.page(&mut span, reverse).await? {
                let row = match pair.error {
                    None => Some((pair.key, pair.value)),
                    // A locked row is read again by itself.
                    Some(error) => {
                        let key = lock_of(*error)?.key;
                        self.snapshot_get(&key).await?.map(|value| (key, value))
                    }
                };
                rows.extend(row);
            }
        }
        rows.truncate(limit);
        Ok(rows)
    }

    /// Reads one page and takes it off `span`. A page that is not full means that its range has no more rows.
    async fn page(&mut self, span: &mut KeyRange, reverse: bool) -> Result<Vec<KvPair>, GoError> {
        let mut call = self.call();
        loop {
            let route = match reverse {
                true => self.client.locate_end(&mut call, &span.end).await?,
                false => self.client.locate(&mut call, &span.start).await?,
            };
            let KeyRange { start, end } = span.intersection(&self.plain_span(&route)?);
            let (start_key, end_key) = if reverse { (end, start) } else { (start, end) };
            let request = ScanRequest {
                start_key,
                end_key,
                limit: PAGE_ROWS,
                version: self.start_ts,
                reverse,
                ..Default::default()
            };
            let Some(response) = self.client.send(&mut call, &route, &request).await? else {
                continue;
            };
            if let Some(error) = response.error {
                let caller = Caller::Blocked(self.start_ts);
                self.resolve_and_wait(&mut call, vec![lock_of(*error)?], caller).await?;
                continue;
            }
            let last = response.pairs.get(PAGE_ROWS as usize - 1).map(key_of);
            match (reverse, last) {
                (true, last) => span.end = last.unwrap_or(request.end_key),
                (false, Some(last)) => span.start = [&last[..], &[0]].concat().into(),
                (false, None) => span.start = request.end_key,
            }
            return Ok(response.pairs);
        }
    }

    /// The bounds of a range as plain keys. client-go cannot use a range whose bounds do not decode.
    fn plain_span(&self, route: &RangeLocation) -> Result<KeyRange, GoError> {
        let plain = |bound: &Bytes| match bound.is_empty() {
            true => Ok(Bytes::new()),
            false => key::decode(bound).map(Bytes::from).map_err(|error| {
                self.client.findings.violation(format!("a bound of {:?}: {error}", route.range))
            }),
        };
        Ok(KeyRange { start: plain(&route.range.span.start)?, end: plain(&route.range.span.end)? })
    }

    /// Resolves `locks`, notes which of them later reads may pass, and waits for the others.
    async fn resolve_and_wait(
        &mut self,
        call: &mut Call,
        locks: Vec<LockInfo>,
        caller: Caller,
    ) -> Result<(), GoError> {
        let resolution = self.client.resolve_locks(call, locks, caller).await?;
        self.read_context.resolved_locks.extend(resolution.ignored);
        self.read_context.committed_locks.extend(resolution.committed);
        call.wait_for_lock(resolution.wait_ms).await
    }
}

/// A pair that reports a lock may have its key in the lock only.
fn key_of(pair: &KvPair) -> Bytes {
    let lock = pair.error.as_ref().and_then(|error| error.locked.as_ref());
    lock.map_or(&pair.key, |lock| &lock.key).clone()
}
