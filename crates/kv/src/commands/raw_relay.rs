//! Divides the raw requests of a covering region among its ranges, and combines their responses.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    self, Context, KvPair, RawBatchDeleteRequest, RawBatchGetRequest, RawBatchPutRequest,
    RawBatchScanRequest, RawCasRequest, RawChecksumRequest, RawDeleteRangeRequest,
    RawDeleteRequest, RawGetKeyTtlRequest, RawGetRequest, RawPutRequest, RawScanRequest,
    SplitRegionRequest,
};
use cribwork_types::{KeyRange, mutant};
use futures::StreamExt;

use crate::request::call::Relay as SendPart;
use crate::request::checks;
use crate::request::context::{raw_key, scanned};
use crate::request::failure::Failure;
use crate::request::needs::batch_scan_spans;
use crate::request::response::pairs_bytes;
use crate::scheduler::budget::Allowance;
use crate::scheduler::covering::{Divisible, Part, Place, Relay};

/// Parts of one batch that are in flight at once.
const PARTS_IN_FLIGHT_MAX: usize = 16;

macro_rules! parts {
    ($($request:ident: $method:ident;)*) => {$(
        impl Part for $request {
            const SEND: SendPart<Self, Self::Response> =
                |mut client, request| Box::pin(async move { client.$method(request).await });

            fn context_slot(&mut self) -> &mut Option<Context> {
                &mut self.context
            }
        }
    )*};
}

parts! {
    RawGetRequest: raw_get;
    RawGetKeyTtlRequest: raw_get_key_ttl;
    RawBatchGetRequest: raw_batch_get;
    RawScanRequest: raw_scan;
    RawChecksumRequest: raw_checksum;
    RawPutRequest: raw_put;
    RawBatchPutRequest: raw_batch_put;
    RawDeleteRequest: raw_delete;
    RawBatchDeleteRequest: raw_batch_delete;
    RawDeleteRangeRequest: raw_delete_range;
    RawCasRequest: raw_compare_and_swap;
    SplitRegionRequest: split_region;
}

macro_rules! single_keys {
    ($($request:ident)*) => {$(
        impl Divisible for $request {
            fn reaches(&self, span: &KeyRange) -> bool {
                span.contains(&self.key)
            }

            async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
                Ok(relay.send(Place::At(&self.key), |_| self.clone()).await?.1)
            }
        }
    )*};
}

single_keys! { RawGetRequest RawGetKeyTtlRequest RawPutRequest RawDeleteRequest RawCasRequest }

/// The failure of a write of which some parts may have succeeded.
fn after_parts(failure: Failure, is_partial: bool) -> Failure {
    match failure {
        Failure::Undetermined(_) | Failure::RelayFailed(_) => failure,
        failure if is_partial && !mutant!("partial-relay-refused") => {
            let why = failure.into_text();
            Failure::Undetermined(format!("only some ranges have applied the write: {why}"))
        }
        failure => failure,
    }
}

/// Sends the `items` of one range, which are sorted by key. They take several parts if it has split. Returns the
/// responses, and the failure that ended them.
async fn send_sorted<T: Sync, P: Part>(
    relay: &Relay,
    mut items: &[(Bytes, T)],
    build: &(impl Fn(&[(Bytes, T)]) -> P + Sync),
) -> (Vec<P::Response>, Option<Failure>) {
    let mut responses = Vec::new();
    while let Some((first, _)) = items.first() {
        let inside = |span: &KeyRange| items.partition_point(|(key, _)| span.contains(key));
        match relay.send(Place::At(first), |span| build(&items[..inside(span)])).await {
            Ok((span, response)) => {
                responses.push(response);
                items = &items[inside(&span)..];
            }
            Err(failure) => return (responses, Some(failure)),
        }
    }
    (responses, None)
}

/// Sends each range the part that `build` makes of its `items`, and passes the responses to `take`. Items of one key
/// keep their order.
pub(super) async fn by_key<T: Send + Sync, P: Part>(
    relay: &Relay,
    mut items: Vec<(Bytes, T)>,
    build: impl Fn(&[(Bytes, T)]) -> P + Send + Sync,
    mut take: impl FnMut(P::Response) -> Result<(), Failure> + Send,
) -> Result<(), Failure> {
    items.iter().try_for_each(|(key, _)| raw_key(&relay.shown, key))?;
    items.sort_by(|one, other| one.0.cmp(&other.0));
    let (mut groups, mut rest) = (Vec::new(), &items[..]);
    while let Some((first, _)) = rest.first() {
        let end = relay.end_of(first).await.filter(|end| !end.is_empty());
        let count = rest.partition_point(|(key, _)| end.as_ref().is_none_or(|end| key < end));
        let (group, later) = rest.split_at(count.max(1));
        groups.push(send_sorted(relay, group, &build));
        rest = later;
    }
    let is_write = P::RELAY.is_some();
    let mut outcomes = futures::stream::iter(groups).buffered(PARTS_IN_FLIGHT_MAX);
    let (mut failed, mut is_partial) = (None, false);
    while let Some((responses, failure)) = outcomes.next().await {
        // A second failure counts, because its outcome may be unknown.
        let is_unknown =
            matches!(failure, Some(Failure::Undetermined(_) | Failure::RelayFailed(_)));
        is_partial |= is_write && (is_unknown || !responses.is_empty());
        responses.into_iter().try_for_each(&mut take)?;
        failed = failed.or(failure);
        if failed.is_some() && !is_write {
            break;
        }
    }
    failed.map_or(Ok(()), |failure| Err(after_parts(failure, is_partial)))
}

fn alone(keys: Vec<Bytes>) -> Vec<(Bytes, ())> {
    keys.into_iter().map(|key| (key, ())).collect()
}

fn keys_of<T>(items: &[(Bytes, T)]) -> Vec<Bytes> {
    items.iter().map(|(key, _)| key.clone()).collect()
}

impl Divisible for RawBatchGetRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        self.keys.iter().any(|key| span.contains(key))
    }

    async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
        checks::keys(&self.keys)?;
        let (_turn, mut allowance) = relay.begin_rows().await;
        let mut pairs = Vec::new();
        let build = |items: &[_]| Self { context: None, keys: keys_of(items), cf: self.cf.clone() };
        let take = |found: Self::Response| {
            allowance.take(pairs_bytes(&found.pairs), found.pairs.len())?;
            pairs.extend(found.pairs);
            Ok(())
        };
        by_key(relay, alone(self.keys.clone()), build, take).await?;
        Ok(kvrpcpb::RawBatchGetResponse { pairs, ..Default::default() })
    }
}

impl Divisible for RawBatchDeleteRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        self.keys.iter().any(|key| span.contains(key))
    }

    async fn relay(mut self, relay: &Relay) -> Result<Self::Response, Failure> {
        checks::keys(&self.keys)?;
        let items = alone(std::mem::take(&mut self.keys));
        let build = |items: &[_]| Self { keys: keys_of(items), ..self.clone() };
        by_key(relay, items, build, |_| Ok(())).await?;
        Ok(Default::default())
    }
}

impl Divisible for RawBatchPutRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        self.pairs.iter().any(|pair| span.contains(&pair.key))
    }

    async fn relay(mut self, relay: &Relay) -> Result<Self::Response, Failure> {
        let ttl = checks::batch_put(&self)?;
        self.ttls.clear();
        let pairs = std::mem::take(&mut self.pairs).into_iter().enumerate();
        let items = pairs.map(|(index, pair)| (pair.key.clone(), (pair, ttl(index)))).collect();
        let build = |items: &[(Bytes, (KvPair, u64))]| {
            let (pairs, ttls) = items.iter().map(|(_, put)| put.clone()).unzip();
            Self { pairs, ttls, ..self.clone() }
        };
        by_key(relay, items, build, |_| Ok(())).await?;
        Ok(Default::default())
    }
}

/// Sends the next part of the span `rest`, from its start or with `reverse` from its end, and removes it from `rest`.
/// Returns `None` once nothing is left.
async fn next_part<P: Part>(
    relay: &Relay,
    rest: &mut Option<KeyRange>,
    reverse: bool,
    build: impl Fn(KeyRange) -> P + Send + Sync,
) -> Result<Option<P::Response>, Failure> {
    let Some(keys) = rest.take().map(|keys| keys.intersection(&relay.shown.span)) else {
        return Ok(None);
    };
    if keys.is_empty() {
        return Ok(None);
    }
    let place = if reverse { Place::Below(&keys.end) } else { Place::At(&keys.start) };
    let (span, response) = relay.send(place, |span| build(keys.intersection(span))).await?;
    // An empty bound is unbounded in either direction.
    *rest = match reverse {
        false => (!span.end.is_empty()).then_some(KeyRange { start: span.end, end: keys.end }),
        true => (!span.start.is_empty()).then_some(KeyRange { start: keys.start, end: span.start }),
    };
    Ok(Some(response))
}

/// Appends the rows of `keys`, with the limit, direction and options of `scan`.
async fn scan_rows(
    relay: &Relay,
    scan: &RawScanRequest,
    keys: KeyRange,
    allowance: &mut Allowance<'_>,
    found: &mut Vec<KvPair>,
) -> Result<(), Failure> {
    let (mut rest, mut limit) = (Some(keys), scan.limit);
    while limit > 0 {
        let build = move |part: KeyRange| {
            // The same exchange of bounds as in a request.
            let KeyRange { start, end } = scanned(part.start, part.end, scan.reverse);
            RawScanRequest { start_key: start, end_key: end, limit, ..scan.clone() }
        };
        let Some(page) = next_part(relay, &mut rest, scan.reverse, build).await? else { break };
        allowance.take(pairs_bytes(&page.kvs), page.kvs.len())?;
        limit = limit.saturating_sub(page.kvs.len() as u32);
        found.extend(page.kvs);
    }
    Ok(())
}

fn scan_span(scan: &RawScanRequest) -> KeyRange {
    scanned(scan.start_key.clone(), scan.end_key.clone(), scan.reverse)
}

impl Divisible for RawScanRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        scan_span(self).overlaps(span)
    }

    fn is_reverse(&self) -> bool {
        self.reverse
    }

    async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
        let (_turn, mut allowance) = relay.begin_rows().await;
        let mut kvs = Vec::new();
        scan_rows(relay, &self, scan_span(&self), &mut allowance, &mut kvs).await?;
        Ok(kvrpcpb::RawScanResponse { kvs, ..Default::default() })
    }
}

impl Divisible for RawBatchScanRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        batch_scan_spans(self).any(|keys| keys.overlaps(span))
    }

    fn is_reverse(&self) -> bool {
        self.reverse
    }

    async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
        checks::count(self.ranges.len())?;
        let Self { each_limit: limit, key_only, reverse, .. } = self;
        let cf = self.cf.clone();
        let scan = RawScanRequest { limit, key_only, reverse, cf, ..Default::default() };
        let (_turn, mut allowance) = relay.begin_rows().await;
        let mut kvs = Vec::new();
        for keys in batch_scan_spans(&self).collect::<Vec<_>>() {
            scan_rows(relay, &scan, keys, &mut allowance, &mut kvs).await?;
        }
        Ok(kvrpcpb::RawBatchScanResponse { kvs, ..Default::default() })
    }
}

fn span_of(keys: &kvrpcpb::KeyRange) -> KeyRange {
    KeyRange { start: keys.start_key.clone(), end: keys.end_key.clone() }
}

impl Divisible for RawChecksumRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        self.ranges.iter().any(|keys| span_of(keys).overlaps(span))
    }

    async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
        checks::count(self.ranges.len())?;
        let build = |part: KeyRange| {
            let ranges = vec![kvrpcpb::KeyRange { start_key: part.start, end_key: part.end }];
            Self { context: None, algorithm: self.algorithm, ranges }
        };
        let mut sum = kvrpcpb::RawChecksumResponse::default();
        for keys in &self.ranges {
            let mut rest = Some(span_of(keys));
            while let Some(part) = next_part(relay, &mut rest, false, build).await? {
                sum.checksum ^= part.checksum;
                sum.total_kvs += part.total_kvs;
                sum.total_bytes += part.total_bytes;
                relay.charge(part.total_bytes as usize);
            }
        }
        Ok(sum)
    }
}

impl Divisible for RawDeleteRangeRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        KeyRange { start: self.start_key.clone(), end: self.end_key.clone() }.overlaps(span)
    }

    async fn relay(self, relay: &Relay) -> Result<Self::Response, Failure> {
        let build = |it: KeyRange| Self { start_key: it.start, end_key: it.end, ..self.clone() };
        let mut rest = Some(KeyRange { start: self.start_key.clone(), end: self.end_key.clone() });
        let mut is_partial = false;
        loop {
            match next_part(relay, &mut rest, false, build).await {
                Ok(Some(_)) => is_partial = true,
                Ok(None) => return Ok(Default::default()),
                Err(failure) => return Err(after_parts(failure, is_partial)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::failure::busy;

    #[test]
    fn a_partly_applied_write_is_undetermined() {
        assert!(matches!(after_parts(busy("full", 1), false), Failure::Region(_)));
        let partial = after_parts(busy("full", 1), true);
        assert!(matches!(partial, Failure::Undetermined(_)), "a partial write counts as refused");
    }
}
