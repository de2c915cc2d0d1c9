//! Checks of `kvrpcpb.Context`, in TiKV's order.
//!
//! Store, range and replica are checked first. Leadership, term, epoch and keys are checked once a snapshot is taken,
//! against that snapshot's descriptor. A request without a range gets `region_not_found`, and so does one for range 0,
//! which is the placement group and not part of the key space. A request without an epoch gets `epoch_not_match`, and
//! one without a peer gets `store_not_match`.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_mvcc::KeySpan;
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{KeyRange, RangeDescriptor, RangeEpoch, RangeId, StoreId, key};

use crate::request::failure::{self, Failure};

/// Maximum number of right neighbours listed in an `epoch_not_match` error.
const NEIGHBOURS_MAX: u64 = 16;

/// The replica that a request addresses, and the conditions under which it may serve the request.
pub(crate) struct Target {
    pub(crate) replica: Arc<Replica>,
    epoch: RangeEpoch,
    /// The term that the request expects; zero accepts any.
    term: u64,
    /// Follower reads are allowed.
    pub(crate) follower_read: bool,
    /// Stale reads are allowed: a follower may skip ReadIndex at or below its closed timestamp.
    pub(crate) stale_read: bool,
}

impl Target {
    /// Finds the replica that `context` names on this store.
    pub(crate) fn find(
        context: Option<&Context>,
        store: StoreId,
        find: impl FnOnce(RangeId) -> Option<Arc<Replica>>,
    ) -> Result<Self, Failure> {
        let Some(context) = context else {
            let message = "the request has no context".to_owned();
            return Err(failure::region_not_found(RangeId::default(), message));
        };
        let peer = context.peer.unwrap_or_default();
        if peer.store_id != store.get() {
            return Err(failure::store_not_match(peer.store_id, store.get()));
        }
        let range = RangeId(context.region_id);
        if range == RangeId::PLACEMENT {
            let message = "the request's context names no range".to_owned();
            return Err(failure::region_not_found(range, message));
        }
        let here = find(range).filter(|replica| replica.is_initialised());
        let Some(replica) = here else {
            let message = format!("range {range} has no replica on store {store}");
            return Err(failure::region_not_found(range, message));
        };
        if peer.id != replica.replica_id().get() {
            return Err(failure::mismatch_peer_id(peer.id, replica.replica_id().get()));
        }
        let epoch = context.region_epoch.map(RangeEpoch::from).unwrap_or_default();
        let stale_read = context.stale_read || at_work(Quirk::ReadAnywhere);
        // An inconsistent replica serves no follower reads: it redirects the client to the leader.
        let follower_read = (context.replica_read || stale_read) && !replica.is_inconsistent();
        let stale_read = stale_read && follower_read;
        Ok(Self { replica, epoch, term: context.term, follower_read, stale_read })
    }

    /// Checks the request's term and epoch against those of a snapshot. Only the epoch's version is compared, because
    /// data depends on the range's bounds and not on its members.
    pub(crate) fn check(
        &self,
        multi: &MultiRaft,
        term: u64,
        descriptor: &RangeDescriptor,
    ) -> Result<(), Failure> {
        if self.term != 0 && self.term != term {
            return Err(failure::stale_command(self.term, term));
        }
        self.check_version(multi, descriptor.epoch)
    }

    /// Checks that `epoch` has the version, and therefore the bounds, that the request expects.
    pub(crate) fn check_version(
        &self,
        multi: &MultiRaft,
        epoch: RangeEpoch,
    ) -> Result<(), Failure> {
        match self.epoch.version == epoch.version || mutant!(SkipRequestCheck) {
            true => Ok(()),
            false => Err(self.epoch_not_match(multi)),
        }
    }

    /// An `epoch_not_match` error that lists the current range and its local right neighbours: at most one for each
    /// split that the request missed.
    pub(crate) fn epoch_not_match(&self, multi: &MultiRaft) -> Failure {
        let mut current = vec![self.replica.descriptor()];
        let missed = current[0].epoch.version.saturating_sub(self.epoch.version);
        for _ in 0..missed.min(NEIGHBOURS_MAX) {
            let end = current.last().map(|range| range.span.end.clone()).unwrap_or_default();
            if end.is_empty() {
                break;
            }
            let Some(next) = multi.replica_for_key(&end) else { break };
            current.push(next.descriptor());
        }
        let range = self.replica.range_id();
        failure::epoch_not_match(range, current.iter().map(|range| &**range))
    }
}

/// Checks that a raw key lies in the range. Raw keys are compared unencoded.
pub(crate) fn raw_key(range: &RangeDescriptor, raw: &[u8]) -> Result<(), Failure> {
    match range.span.contains(raw) || mutant!(SkipRequestCheck) {
        true => Ok(()),
        false => Err(failure::key_not_in_region(raw, range)),
    }
}

/// Checks that a plain transactional key lies in the range. Its encoded form is compared.
pub(crate) fn txn_key(range: &RangeDescriptor, plain: &[u8]) -> Result<(), Failure> {
    match range.span.contains(&key::encode(plain)) || mutant!(SkipRequestCheck) {
        true => Ok(()),
        false => Err(failure::key_not_in_region(plain, range)),
    }
}

/// Checks that all transactional keys (plain) lie in the range.
pub(crate) fn all_inside(range: &RangeDescriptor, keys: &[Bytes]) -> Result<(), Failure> {
    keys.iter().try_for_each(|key| txn_key(range, key))
}

/// Checks that an interval of transactional keys (plain) lies in the range.
pub(crate) fn txn_keys_between(range: &RangeDescriptor, keys: &KeyRange) -> Result<(), Failure> {
    if range.span.covers(KeySpan::of(keys).encoded()) || mutant!(SkipRequestCheck) {
        return Ok(());
    }
    let start_inside = range.span.contains(&key::encode(&keys.start));
    let outside = if start_inside { &keys.end } else { &keys.start };
    Err(failure::key_not_in_region(outside, range))
}

/// The part of an interval of raw keys that lies in the range.
pub(crate) fn raw_span(range: &RangeDescriptor, keys: &KeyRange) -> KeyRange {
    keys.intersection(&range.span)
}

/// The part of an interval of transactional keys (plain) that lies in the range.
pub(crate) fn txn_span(range: &RangeDescriptor, keys: &KeyRange) -> KeySpan {
    KeySpan::of(keys).clip(&range.span)
}

/// The interval that a scan covers. A reverse scan names its upper bound first.
pub(crate) fn scanned(start: Bytes, end: Bytes, reverse: bool) -> KeyRange {
    match reverse {
        false => KeyRange { start, end },
        true => KeyRange { start: end, end: start },
    }
}
