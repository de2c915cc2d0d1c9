//! [`RawClient`] and its operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_types::mutant;
use cribwork_types::{KeyRange, RangeDescriptor};

use super::paged_scan::{RawPagedScan, RawRow};
use crate::ClientError;
use crate::error::{refused, undetermined};
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::pages::{BatchKey, KvPair, PageSource, Pages, halved};
use crate::routing::request::Effect;
use crate::routing::send::{Item, RawKey};
use crate::validate::{checked_count, checked_key, checked_limit, checked_value};

/// The result of a compare and swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CasOutcome {
    /// True if the new value was written.
    pub swapped: bool,
    /// The previous value; `None` if the key was absent.
    pub previous: Option<Bytes>,
}

/// The checksum and size of the keys in a span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// XOR of the CRC-64 of each key-value pair.
    pub crc64_xor: u64,
    /// Number of keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// The raw API for one column family: reads and writes without transactions. Cheap to clone.
///
/// Every operation on one key is linearizable. Batches and scans are not atomic across ranges.
///
/// A write whose response was lost is *not* retried, because a late retry could overwrite another client's write. The
/// call returns [`ClientError::Unknown`] instead. Requests that are known to have had no effect are retried until the
/// timeout.
#[derive(Clone)]
pub struct RawClient {
    core: Arc<Core>,
    cf: String,
    /// True if puts and deletes are serialised with compare-and-swaps of the same keys.
    atomic: bool,
}

/// A pair and its TTL.
#[derive(Clone)]
struct RawPair(KvPair, Duration);

impl Item for RawPair {
    fn route_key(&self) -> Bytes {
        self.0.0.clone()
    }

    fn size_bytes(&self) -> usize {
        self.0.0.len() + self.0.1.len()
    }
}

impl RawClient {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core, cf: String::new(), atomic: false }
    }

    /// Returns a handle whose calls end within `limit` from now.
    pub(crate) fn within(&self, limit: Option<Duration>) -> Self {
        Self { core: self.core.within(limit), cf: self.cf.clone(), atomic: self.atomic }
    }

    /// Returns a handle for another column family: `default`, `lock` or `write`.
    pub fn with_cf(&self, cf: impl Into<String>) -> Self {
        Self { cf: cf.into(), ..self.clone() }
    }

    /// Returns a handle whose puts and deletes are serialised with compare-and-swaps of the same keys. A plain put can
    /// land between another client's compare and its swap without being noticed, so write such keys only through an
    /// atomic handle.
    pub fn atomic(&self) -> Self {
        Self { atomic: true, ..self.clone() }
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        let key = checked_key(key)?;
        let mut call = self.core.call("raw get", Effect::Read);
        let request =
            kvrpcpb::RawGetRequest { key: key.clone(), cf: self.cf.clone(), context: None };
        let response = self.core.send_key(&mut call, &key, &request).await?;
        no_error(response.error)?;
        Ok((!response.not_found).then_some(response.value))
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Unknown`] if the response was lost.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.put_with_ttl(key, value, Duration::ZERO).await
    }

    /// Writes a key that expires after `ttl` (whole seconds, rounded up; zero: never).
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.send_put(checked_key(key)?, checked_value(value)?, ttl).await
    }

    /// Writes the empty key, which the other methods reject. TiKV's clients can write it, so a restore must be able to.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn put_empty_key(
        &self,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.send_put(Bytes::new(), checked_value(value)?, ttl).await
    }

    async fn send_put(&self, key: Bytes, value: Bytes, ttl: Duration) -> Result<(), ClientError> {
        let mut call = self.core.call("raw put", Effect::Once);
        let request = kvrpcpb::RawPutRequest {
            key: key.clone(),
            value,
            cf: self.cf.clone(),
            ttl: seconds(ttl),
            for_cas: self.atomic,
            ..Default::default()
        };
        no_error(self.core.send_key(&mut call, &key, &request).await?.error)
    }

    /// Deletes a key. Deleting an absent key succeeds.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let key = checked_key(key)?;
        let mut call = self.core.call("raw delete", Effect::Once);
        let request = kvrpcpb::RawDeleteRequest {
            key: key.clone(),
            cf: self.cf.clone(),
            for_cas: self.atomic,
            ..Default::default()
        };
        no_error(self.core.send_key(&mut call, &key, &request).await?.error)
    }

    /// Returns the given keys that exist, with their values, in key order.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut keys: Vec<_> = checked_keys(keys)?.into_iter().map(BatchKey::new).collect();
        let (mut call, mut rows) = (self.core.call("raw batch get", Effect::Read), Vec::new());
        while !keys.is_empty() {
            let pending = std::mem::take(&mut keys);
            let responses = self
                .core
                .send_grouped(&mut call, pending, |group| kvrpcpb::RawBatchGetRequest {
                    keys: group.iter().map(|item| item.key.0.clone()).collect(),
                    cf: self.cf.clone(),
                    context: None,
                })
                .await?;
            for (group, response) in responses {
                match take_rows(response.pairs) {
                    Ok(found) => rows.extend(found),
                    Err(error) => keys.extend(halved(group, error)?),
                }
            }
        }
        rows.sort_unstable();
        Ok(rows)
    }

    /// Writes many keys. The write is atomic only within one range, and up to 512 KiB or 4,096 keys.
    ///
    /// # Errors
    /// As [`Self::put`]; any part may have taken effect.
    pub async fn batch_put(
        &self,
        pairs: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
    ) -> Result<(), ClientError> {
        let rows = pairs.into_iter().map(|(key, value)| (key.into(), value.into(), Duration::ZERO));
        self.batch_put_with_ttl(rows.collect()).await
    }

    /// As [`Self::batch_put`], with a key, a value and a TTL (zero: none) in each row.
    ///
    /// # Errors
    /// As [`Self::batch_put`].
    pub async fn batch_put_with_ttl(&self, rows: Vec<RawRow>) -> Result<(), ClientError> {
        let pairs = rows
            .into_iter()
            .map(|(key, value, ttl)| Ok(RawPair((checked_key(key)?, checked_value(value)?), ttl)))
            .collect::<Result<Vec<_>, ClientError>>()?;
        checked_count(pairs.len())?;
        let mut call = self.core.call("raw batch put", Effect::Once);
        let responses = self
            .core
            .send_grouped(&mut call, pairs, |group| kvrpcpb::RawBatchPutRequest {
                pairs: group.iter().cloned().map(wire_pair).collect(),
                ttls: match group.iter().all(|pair| pair.1.is_zero()) {
                    true => Vec::new(),
                    false => group.iter().map(|pair| seconds(pair.1)).collect(),
                },
                cf: self.cf.clone(),
                for_cas: self.atomic,
                ..Default::default()
            })
            .await?;
        responses.into_iter().try_for_each(|(_, response)| no_error(response.error))
    }

    /// Deletes many keys. The atomicity is that of [`Self::batch_put`].
    ///
    /// # Errors
    /// As [`Self::batch_put`].
    pub async fn batch_delete(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<(), ClientError> {
        let keys = checked_keys(keys)?;
        let mut call = self.core.call("raw batch delete", Effect::Once);
        let responses = self
            .core
            .send_grouped(&mut call, keys, |group| kvrpcpb::RawBatchDeleteRequest {
                keys: plain(group),
                cf: self.cf.clone(),
                for_cas: self.atomic,
                ..Default::default()
            })
            .await?;
        responses.into_iter().try_for_each(|(_, response)| no_error(response.error))
    }

    /// Returns the first `limit` keys of `span` with their values, in key order.
    ///
    /// # Errors
    /// [`ClientError`]; [`ClientError::Invalid`] for a limit over [`crate::limits::SCAN_LIMIT_MAX`].
    pub async fn scan(&self, span: KeyRange, limit: u32) -> Result<Vec<KvPair>, ClientError> {
        self.scan_any("raw scan", span, limit, false).await
    }

    /// Returns the last `limit` keys of `span` with their values, in descending order.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn reverse_scan(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.scan_any("raw reverse scan", span, limit, true).await
    }

    async fn scan_any(
        &self,
        what: &'static str,
        span: KeyRange,
        limit: u32,
        reverse: bool,
    ) -> Result<Vec<KvPair>, ClientError> {
        checked_limit(limit)?;
        Pages::new(span, reverse).collect(self, self.core.call(what, Effect::Read), limit).await
    }

    /// Scans all of `span` in key order, one page at a time. Use it for results that do not fit in memory.
    pub fn scan_pages(&self, span: KeyRange) -> RawPagedScan {
        RawPagedScan::new(self.clone(), Pages::new(span, false))
    }

    /// As [`Self::scan_pages`], in descending order.
    pub fn reverse_scan_pages(&self, span: KeyRange) -> RawPagedScan {
        RawPagedScan::new(self.clone(), Pages::new(span, true))
    }

    /// Reads the next page of at most `limit` rows, and the `commit_ts` field of each. The page is empty if the range
    /// has no rows.
    pub(super) async fn page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
        source: &str,
    ) -> Result<(Vec<KvPair>, Vec<u64>), ClientError> {
        while let Some(rest) = pages.rest() {
            let route = pages.route(&self.core, call, Bytes::copy_from_slice).await?;
            let range = &route.descriptor.span;
            let asked = pages.rows(limit);
            let mut request =
                self.scan_request(rest.intersection(range), asked, pages.is_reverse());
            request.key_only = pages.keys_only;
            source.clone_into(&mut request.context.get_or_insert_default().request_source);
            let Some(response) = pages.request(&self.core, call, &route, asked, request).await?
            else {
                continue;
            };
            let stamps = response.kvs.iter().map(|pair| pair.commit_ts).collect();
            match take_rows(response.kvs) {
                Ok(found) => {
                    call.progressed();
                    pages.advance(asked, &found, range);
                    return Ok((found, stamps));
                }
                Err(error) => pages.halve(asked, error)?,
            }
        }
        Ok(Default::default())
    }

    fn scan_request(&self, span: KeyRange, limit: u32, reverse: bool) -> kvrpcpb::RawScanRequest {
        let (start_key, end_key) =
            if reverse { (span.end, span.start) } else { (span.start, span.end) };
        kvrpcpb::RawScanRequest {
            start_key,
            end_key,
            limit,
            reverse,
            cf: self.cf.clone(),
            ..Default::default()
        }
    }

    /// Deletes every key in `span`, range by range. [`crate::ClientOptions::timeout`] bounds the request to each range;
    /// [`crate::Client::set_deadline`] bounds the whole call. After an error, part of the span may have been deleted.
    ///
    /// # Errors
    /// As [`Self::batch_put`].
    pub async fn delete_range(&self, span: KeyRange) -> Result<(), ClientError> {
        let begin = || self.core.call("raw delete range", Effect::Once);
        let mut call = begin();
        let mut start = span.start.clone();
        loop {
            let rest = KeyRange { start: start.clone(), end: span.end.clone() };
            if rest.is_empty() {
                return Ok(());
            }
            let route = self.core.route(&mut call, &start).await?;
            let range: &RangeDescriptor = &route.descriptor;
            let part = rest.intersection(&range.span);
            let request = kvrpcpb::RawDeleteRangeRequest {
                start_key: part.start,
                end_key: part.end,
                cf: self.cf.clone(),
                context: None,
            };
            match self.core.attempt(&call, &route, request).await? {
                Ok(response) => {
                    no_error(response.error)?;
                    call = begin();
                }
                Err(reason) => {
                    call.pause(&*self.core.runtime, vec![reason]).await?;
                    continue;
                }
            }
            match range.span.end.is_empty() || mutant!("interval-cut-short") {
                true => return Ok(()),
                false => start = range.span.end.clone(),
            }
        }
    }

    /// Writes `value` if the key's current value is `expected` (`None`: if the key is absent).
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<CasOutcome, ClientError> {
        self.compare_and_swap_with_ttl(key, expected, value, Duration::ZERO).await
    }

    /// As [`Self::compare_and_swap`]; the new value expires after `ttl` (whole seconds, rounded up; zero: never).
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn compare_and_swap_with_ttl(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<CasOutcome, ClientError> {
        let (key, value) = (checked_key(key)?, checked_value(value)?);
        let mut call = self.core.call("raw compare and swap", Effect::Once);
        let request = kvrpcpb::RawCasRequest {
            key: key.clone(),
            value,
            previous_not_exist: expected.is_none(),
            previous_value: expected.unwrap_or_default(),
            ttl: seconds(ttl),
            cf: self.cf.clone(),
            ..Default::default()
        };
        let response = self.core.send_key(&mut call, &key, &request).await?;
        no_error(response.error)?;
        let previous = (!response.previous_not_exist).then_some(response.previous_value);
        Ok(CasOutcome { swapped: response.succeed, previous })
    }

    /// Returns the time until a key expires: `None` if the key is absent, zero if it never expires.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get_ttl(&self, key: impl Into<Bytes>) -> Result<Option<Duration>, ClientError> {
        let key = checked_key(key)?;
        let mut call = self.core.call("raw get ttl", Effect::Read);
        let request =
            kvrpcpb::RawGetKeyTtlRequest { key: key.clone(), cf: self.cf.clone(), context: None };
        let response = self.core.send_key(&mut call, &key, &request).await?;
        no_error(response.error)?;
        Ok((!response.not_found).then(|| Duration::from_secs(response.ttl)))
    }

    /// Computes the checksum of `span` (column family `default` only). Concurrent writes may or may not be included.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn checksum(&self, span: KeyRange) -> Result<Checksum, ClientError> {
        let mut call = self.core.call("raw checksum", Effect::Read);
        let (mut total, mut start) = (Checksum::default(), span.start.clone());
        loop {
            let rest = KeyRange { start: start.clone(), end: span.end.clone() };
            if rest.is_empty() {
                return Ok(total);
            }
            let route = self.core.route(&mut call, &start).await?;
            let range = &route.descriptor.span;
            let part = rest.intersection(range);
            let part = kvrpcpb::KeyRange { start_key: part.start, end_key: part.end };
            let request = kvrpcpb::RawChecksumRequest { ranges: vec![part], ..Default::default() };
            match self.core.attempt(&call, &route, request).await? {
                Ok(response) => {
                    call.progressed();
                    no_error(response.error)?;
                    total.crc64_xor ^= response.checksum;
                    total.keys += response.total_kvs;
                    total.bytes += response.total_bytes;
                }
                Err(reason) => {
                    call.pause(&*self.core.runtime, vec![reason]).await?;
                    continue;
                }
            }
            match range.end.is_empty() {
                true => return Ok(total),
                false => start = range.end.clone(),
            }
        }
    }
}

impl PageSource for RawClient {
    type Row = KvPair;

    fn start_call(&self) -> Call {
        self.core.call("raw scan", Effect::Read)
    }

    async fn read_page(
        &self,
        call: &mut Call,
        pages: &mut Pages,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        Ok(self.page(call, pages, limit, "").await?.0)
    }
}

fn checked_keys(
    keys: impl IntoIterator<Item = impl Into<Bytes>>,
) -> Result<Vec<RawKey>, ClientError> {
    let keys: Result<Vec<_>, _> =
        keys.into_iter().map(|key| checked_key(key).map(RawKey)).collect();
    let keys = keys?;
    checked_count(keys.len())?;
    Ok(keys)
}

fn plain(keys: &[RawKey]) -> Vec<Bytes> {
    keys.iter().map(|key| key.0.clone()).collect()
}

fn wire_pair(RawPair((key, value), _): RawPair) -> kvrpcpb::KvPair {
    kvrpcpb::KvPair { key, value, ..Default::default() }
}

pub(crate) fn seconds(ttl: Duration) -> u64 {
    ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0))
}

/// Extracts the rows of a response. Such a response has no error field, so a store reports an error in a row.
fn take_rows(pairs: Vec<kvrpcpb::KvPair>) -> Result<Vec<KvPair>, ClientError> {
    let row = |pair: kvrpcpb::KvPair| match pair.error {
        None => Ok((pair.key, pair.value)),
        Some(error) => Err(failure(error.abort)),
    };
    pairs.into_iter().map(row).collect()
}

/// The raw API reports errors as a string.
pub(crate) fn no_error(message: String) -> Result<(), ClientError> {
    if message.is_empty() {
        return Ok(());
    }
    Err(failure(message))
}

fn failure(message: String) -> ClientError {
    let known = undetermined("raw call", &message).or_else(|| refused(&message));
    known.unwrap_or_else(|| ClientError::server(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undetermined_result_is_not_a_rejection() {
        let unknown = no_error("undetermined: no quorum in time".into());
        assert!(matches!(unknown, Err(ClientError::Unknown { .. })), "{unknown:?}");
        let refused = no_error("the value is too large".into());
        assert!(!matches!(refused, Err(ClientError::Unknown { .. })), "{refused:?}");
        assert!(no_error(String::new()).is_ok());
    }
}
