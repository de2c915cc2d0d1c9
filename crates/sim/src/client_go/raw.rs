//! The raw API of client-go. It compares raw keys with the bounds of regions as they are, and continues a scan or a
//! range deletion at the bound of the region that answered.

use bytes::Bytes;
use cribwork_client::{KvPair, RangeLocation};
use cribwork_proto::kvrpcpb;
use cribwork_types::KeyRange;

use super::call::Call;
use super::rpc::Rpc;
use super::{GoClient, GoError};

/// Fails unless `error` is empty.
fn no_error(error: String) -> Result<(), GoError> {
    if error.is_empty() { Ok(()) } else { Err(GoError::Failed(error)) }
}

/// client-go would report a success, but the attempt without a response may still take effect later.
fn settled(call: &Call) -> Result<(), GoError> {
    match call.rpc_errors {
        0 => Ok(()),
        _ => Err(GoError::Undetermined("a write was repeated".to_owned())),
    }
}

impl GoClient {
    /// Empties the cache of ranges, as if the application had restarted.
    pub(crate) fn forget_ranges(&self) {
        self.routes.lock().forget_all();
    }

    pub(crate) async fn raw_get(&self, key: Bytes) -> Result<Option<Bytes>, GoError> {
        let request = |_| kvrpcpb::RawGetRequest { key: key.clone(), ..Default::default() };
        let responses = self.send_raw(&mut Call::new(0), vec![key.clone()], request).await?;
        let response = responses.into_iter().next().unwrap_or_default();
        no_error(response.error)?;
        Ok((!response.not_found).then_some(response.value))
    }

    /// The rows in any order.
    pub(crate) async fn raw_batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<KvPair>, GoError> {
        let request = |keys| kvrpcpb::RawBatchGetRequest { keys, ..Default::default() };
        let responses = self.send_raw(&mut Call::new(0), keys, request).await?;
        let pairs = responses.into_iter().flat_map(|response| response.pairs);
        Ok(pairs.map(|pair| (pair.key, pair.value)).collect())
    }

    /// Gives all `keys` the same value.
    pub(crate) async fn raw_put(&self, keys: Vec<Bytes>, value: Bytes) -> Result<(), GoError> {
        let mut call = Call::new(0);
        let errors: Vec<String> = if let [key] = &keys[..] {
            let put = kvrpcpb::RawPutRequest { key: key.clone(), value, ..Default::default() };
            let responses = self.send_raw(&mut call, keys, |_| put.clone()).await?;
            responses.into_iter().map(|response| response.error).collect()
        } else {
            let pair = |key| kvrpcpb::KvPair { key, value: value.clone(), ..Default::default() };
            let request = |keys: Vec<Bytes>| kvrpcpb::RawBatchPutRequest {
                pairs: keys.into_iter().map(&pair).collect(),
                ..Default::default()
            };
            let responses = self.send_raw(&mut call, keys, request).await?;
            responses.into_iter().map(|response| response.error).collect()
        };
        no_error(errors.concat()).and(settled(&call))
    }

    pub(crate) async fn raw_delete(&self, keys: Vec<Bytes>) -> Result<(), GoError> {
        let mut call = Call::new(0);
        let request = |keys| kvrpcpb::RawBatchDeleteRequest { keys, ..Default::default() };
        let responses = self.send_raw(&mut call, keys, request).await?;
        responses.into_iter().try_for_each(|response| no_error(response.error)).and(settled(&call))
    }

    /// `span` must have an end.
    pub(crate) async fn raw_delete_range(&self, mut span: KeyRange) -> Result<(), GoError> {
        let mut call = Call::new(0);
        while span.start < span.end {
            let route = self.locate_bound(&mut call, span.start.clone()).await?;
            let bound = Some(&route.range.span.end).filter(|bound| !bound.is_empty());
            let end_key = bound.map_or(&span.end, |bound| bound.min(&span.end)).clone();
            let request = kvrpcpb::RawDeleteRangeRequest {
                start_key: span.start.clone(),
                end_key,
                ..Default::default()
            };
            if let Some(response) = self.send(&mut call, &route, &request).await? {
                no_error(response.error)?;
                span.start = request.end_key;
            }
        }
        settled(&call)
    }

    /// `span` must have an end.
    pub(crate) async fn raw_scan(
        &self,
        mut span: KeyRange,
        limit: u32,
        reverse: bool,
    ) -> Result<Vec<KvPair>, GoError> {
        let (mut call, mut rows) = (Call::new(0), Vec::new());
        while span.start < span.end && rows.len() < limit as usize {
            let KeyRange { start, end } = span.clone();
            let (route, start_key, end_key) = match reverse {
                true => (self.locate_below(&mut call, end.clone()).await?, end, start),
                false => (self.locate_bound(&mut call, start.clone()).await?, start, end),
            };
            let limit = limit - rows.len() as u32;
            let request = kvrpcpb::RawScanRequest {
                start_key,
                end_key,
                limit,
                reverse,
                ..Default::default()
            };
            let Some(response) = self.send(&mut call, &route, &request).await? else { continue };
            rows.extend(response.kvs.into_iter().map(|pair| (pair.key, pair.value)));
            match reverse {
                true => span.end = route.range.span.start,
                false if route.range.span.end.is_empty() => break,
                false => span.start = route.range.span.end,
            }
        }
        Ok(rows)
    }

    /// Sends one request to each region of the raw `keys`.
    async fn send_raw<R: Rpc>(
        &self,
        call: &mut Call,
        mut keys: Vec<Bytes>,
        request: impl Fn(Vec<Bytes>) -> R,
    ) -> Result<Vec<R::Response>, GoError> {
        let mut responses = Vec::new();
        while let Some(first) = keys.first().cloned() {
            let route: RangeLocation = self.locate_bound(call, first).await?;
            let (batch, rest) =
                keys.iter().cloned().partition(|key| route.range.span.contains(key));
            if let Some(response) = self.send(call, &route, &request(batch)).await? {
                responses.push(response);
                keys = rest;
            }
        }
        Ok(responses)
    }
}
