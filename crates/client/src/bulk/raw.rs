//! Writes raw rows so that the write may be repeated.
//!
//! A request whose outcome is unknown may still arrive, and would overwrite later writes. But it takes effect only in
//! the epoch that it names, here as in TiKV. So a split of its range *fences* it: it has been applied before the split,
//! or never will be.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{
    KvPair, RawBatchDeleteRequest, RawBatchPutRequest, SplitRegionRequest,
};
use cribwork_router::Route;
use cribwork_types::limits::KEY_BYTES_MAX;
use cribwork_types::{KeyRange, key, mutant};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};

use super::Retry;
use crate::ClientError;
use crate::channel::{RangeLocation, region};
use crate::error::refused;
use crate::raw::no_error;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{Attempt, Item, PARALLEL_MAX};

const WHAT: &str = "raw batch write";

/// A put with its TTL in seconds, or a deletion.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) key: Bytes,
    pub(super) put: Option<(Bytes, u64)>,
}

impl Item for Change {
    fn route_key(&self) -> Bytes {
        self.key.clone()
    }

    fn size_bytes(&self) -> usize {
        self.key.len() + self.put.as_ref().map_or(0, |(value, _)| value.len())
    }
}

/// A request whose outcome is unknown.
struct Lost {
    route: Route,
    /// In ascending order.
    changes: Vec<Change>,
    why: String,
}

/// Applies `changes` to one column family. They ascend, and are either all puts or all deletions.
///
/// # Errors
/// [`ClientError::Unknown`] if a request may still arrive. After any other error none can, and any part of the changes
/// may have been applied.
pub(super) async fn write(
    core: &Core,
    family: &str,
    mut changes: Vec<Change>,
) -> Result<(), ClientError> {
    let mut call = core.call(WHAT, Effect::Once);
    while !changes.is_empty() {
        let mut attempts = Vec::new();
        for (route, group) in core.group(&mut call, std::mem::take(&mut changes), 0).await? {
            let call = &call;
            attempts.push(
                async move { (send(core, call, &route, family, &group).await, route, group) },
            );
        }
        let outcomes: Vec<_> =
            stream::iter(attempts).buffer_unordered(PARALLEL_MAX).collect().await;
        let (mut reasons, mut lost, mut failure) = (Vec::new(), BTreeMap::new(), None);
        for (outcome, route, group) in outcomes {
            match outcome {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => {
                    reasons.push(reason);
                    changes.extend(group);
                }
                Err(ClientError::Unknown { why, .. }) => {
                    failure.get_or_insert(ClientError::Timeout { what: WHAT, why: why.clone() });
                    let range = (route.descriptor.id, route.descriptor.epoch.version);
                    let lost =
                        lost.entry(range).or_insert(Lost { route, changes: Vec::new(), why });
                    lost.changes.extend(group);
                    lost.changes.sort_unstable_by(|one, other| one.key.cmp(&other.key));
                }
                Err(error) => failure = Some(error),
            }
        }
        let mut fences = Vec::new();
        for lost in lost.values().filter(|_| !mutant!("bulk-write-unfenced")) {
            fences.push(fence(core, lost));
        }
        try_join_all(fences).await?;
        failure.map_or(Ok(()), Err)?;
        if !reasons.is_empty() {
            call.pause(&*core.runtime, reasons).await?;
        }
        changes.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    }
    Ok(())
}

/// Sends one request once.
async fn send(
    core: &Core,
    call: &Call,
    route: &Route,
    family: &str,
    group: &[Change],
) -> Result<Attempt<()>, ClientError> {
    let (cf, mut pairs, mut ttls) = (family.to_owned(), Vec::new(), Vec::new());
    for Change { key, put } in group {
        let Some((value, ttl)) = put else { break };
        pairs.push(KvPair { key: key.clone(), value: value.clone(), ..Default::default() });
        ttls.push(*ttl);
    }
    let error = if pairs.is_empty() {
        let keys = group.iter().map(Item::route_key).collect();
        let request = RawBatchDeleteRequest { keys, cf, ..Default::default() };
        core.attempt(call, route, request).await?.map(|response| response.error)
    } else {
        if ttls.iter().all(|ttl| *ttl == 0) {
            ttls.clear();
        }
        let request = RawBatchPutRequest { pairs, ttls, cf, ..Default::default() };
        core.attempt(call, route, request).await?.map(|response| response.error)
    };
    match error {
        Ok(error) => no_error(error).map(Ok),
        Err(reason) => Ok(Err(reason)),
    }
}

/// Makes sure that a request can take no further effect, or says what remains unknown.
async fn fence(core: &Core, lost: &Lost) -> Result<(), ClientError> {
    let retry = Retry::before(&*core.runtime, core.deadline());
    retry.run(|| end_epoch(core, lost)).await.map_err(|error| {
        let Lost { route, changes, why } = lost;
        let shown = |change: &Change| change.key.escape_ascii().to_string();
        let [first, last] = [changes.first(), changes.last()].map(|it| it.map(shown));
        let why = format!(
            "{why}; the write of the keys \"{}\" to \"{}\" may still take effect until range {} is \
             split, which failed: {error}",
            first.unwrap_or_default(),
            last.unwrap_or_default(),
            route.descriptor.id,
        );
        ClientError::Unknown { what: WHAT, why }
    })
}

/// Splits the range of `lost`, unless its bounds have changed since. Each change raises the version of all its keys.
async fn end_epoch(core: &Core, lost: &Lost) -> Result<(), ClientError> {
    let sent = &lost.route.descriptor;
    let mut call = core.call("split", Effect::Idempotent);
    loop {
        let route = core.route(&mut call, &lost.changes[0].key).await?;
        if route.descriptor.epoch.version > sent.epoch.version {
            return Ok(());
        }
        let bound = bound_within(&sent.span, &lost.changes, core.is_in_keyspace());
        let bound = bound.ok_or_else(|| ClientError::server("it is too narrow".to_owned()))?;
        let request =
            SplitRegionRequest { split_keys: vec![bound], is_raw_kv: true, ..Default::default() };
        let reason = match core.attempt(&call, &route, request).await? {
            Ok(response) => {
                if let Some(error) = response.errors.first() {
                    let other = || ClientError::server(error.abort.clone());
                    return Err(refused(&error.abort).unwrap_or_else(other));
                }
                for range in response.regions.into_iter().flat_map(region::descriptor) {
                    core.cache_route(RangeLocation { range, leader: None });
                }
                RetryReason::new(RetryDelay::None, "the range is unchanged")
            }
            Err(reason) => reason,
        };
        call.pause(&*core.runtime, vec![reason]).await?;
    }
}

/// A bound that divides `span`, if possible in the middle of `changes`. A store splits exactly there.
fn bound_within(span: &KeyRange, changes: &[Change], is_in_keyspace: bool) -> Option<Bytes> {
    let (lower, upper) = changes.split_at(changes.len() / 2);
    let keys = upper.iter().chain(lower).map(|change| change.key.to_vec());
    // Each repeat of a single row needs another bound. Descending ones leave room for the next.
    let after_first = (0..=u8::MAX).rev().map(|byte| [&changes[0].key[..], &[byte; 8]].concat());
    let after_start = key::ceiling(&[&span.start[..], &[0]].concat()).to_vec();
    let bound = |key: Vec<u8>| if is_in_keyspace { key.into() } else { key::raw_split_bound(&key) };
    let mut bounds = keys.chain(after_first).chain([after_start]).map(bound);
    bounds.find(|it: &Bytes| *it > span.start && span.contains(it) && it.len() <= KEY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_single_row_can_be_split_again_and_again() {
        let keys: [&[u8]; 5] = [b"", b"a", b"session:1234", &key::encode(b"a"), &[0xFF; 3]];
        for (key, is_in_keyspace) in keys.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let changes = [Change { key: Bytes::copy_from_slice(key), put: None }];
            let mut span = KeyRange::all();
            for _ in 0..2 {
                let bound = bound_within(&span, &changes, is_in_keyspace);
                let bound = bound.unwrap_or_else(|| panic!("{key:?} in {span}"));
                assert!(is_in_keyspace || key::raw_split_bound(&bound) == bound, "{bound:?}");
                if *key < *bound { span.end = bound } else { span.start = bound }
            }
        }
    }
}
