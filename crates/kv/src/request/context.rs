//! Checks of `kvrpcpb.Context`, in TiKV's order.
//!
//! Store, range and replica are checked first. Leadership, term, epoch and keys are checked once a snapshot is taken,
//! against that snapshot's descriptor. A request without a range gets `region_not_found`, and so does one for range 0,
//! which is the placement group and holds no user keys. A request without an epoch gets `epoch_not_match`, and
//! one without a peer gets `store_not_match`.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_mvcc::KeySpan;
use cribwork_proto::bounds::{self, BoundsView, covered_beyond};
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{KeyRange, RangeDescriptor, RangeEpoch, RangeId, StoreId, key};

use crate::request::failure::{self, Failure};

/// Maximum number of right neighbours listed in an `epoch_not_match` error.
const NEIGHBOURS_MAX: u64 = 16;
/// `Context.keyspace_id` of a V1 request that reaches into a keyspace. Only the store sets it.
pub(crate) const HIDE_KEYSPACES: u32 = u32::MAX - 2;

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
    /// The request must neither see nor change the rows of keyspaces.
    pub(crate) hides_keyspaces: bool,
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
        let range = bounds::range_id(context.region_id);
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
        let mut epoch = context.region_epoch.map(RangeEpoch::from).unwrap_or_default();
        let is_raw_only = || key::is_raw_bound(&replica.descriptor().span.start);
        epoch.version = bounds::true_version(epoch, is_raw_only);
        let stale_read = context.stale_read || at_work(Quirk::ReadAnywhere);
        // An inconsistent replica serves no follower reads: it redirects the client to the leader.
        let follower_read = (context.replica_read || stale_read) && !replica.is_inconsistent();
        let stale_read = stale_read && follower_read;
        let hides_keyspaces = context.keyspace_id == HIDE_KEYSPACES;
        Ok(Self { replica, epoch, term: context.term, follower_read, stale_read, hides_keyspaces })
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
        match self.epoch.version == epoch.version || mutant!("skip-request-check") {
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
    match range.span.contains(raw) || mutant!("skip-request-check") {
        true => Ok(()),
        false => Err(failure::key_not_in_region(raw, range)),
    }
}

/// Checks that a plain transactional key lies in the range. Its encoded form is compared.
pub(crate) fn txn_key(range: &RangeDescriptor, plain: &[u8]) -> Result<(), Failure> {
    match range.span.contains(&key::encode(plain)) || mutant!("skip-request-check") {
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
    // No transactional key lies between a raw bound and its ceiling.
    let beyond = covered_beyond(&range.span);
    let span = beyond.map(|beyond| KeyRange { start: range.span.start.clone(), end: beyond.end });
    if span.as_ref().unwrap_or(&range.span).covers(KeySpan::of(keys).encoded())
        || mutant!("skip-request-check")
    {
        return Ok(());
    }
    let start_inside = range.span.contains(&key::encode(&keys.start));
    let outside = if start_inside { &keys.end } else { &keys.start };
    Err(failure::key_not_in_region(outside, range))
}

/// True if a request that names keys beyond its range's raw bound was routed by a covering region. `cribwork-client`
/// names only keys inside its route, and an application may have replaced the channel that asks for true bounds.
pub(crate) fn may_be_covering(context: Option<&Context>) -> bool {
    // The raw keys of a keyspace are encodings, so none lies in a raw-only range.
    BoundsView::of_context(context) != BoundsView::Raw && scope_of(context) != Scope::Keyspace
}

/// The part of an interval of raw keys that lies in the range.
///
/// # Errors
/// `key_not_in_region` if the client sees a covering region, and would miss the keys that it has beyond the range. Such a
/// request is relayed, unless the replica's bounds changed after it arrived.
pub(crate) fn raw_span(
    context: Option<&Context>,
    range: &RangeDescriptor,
    keys: &KeyRange,
) -> Result<KeyRange, Failure> {
    let is_covering = may_be_covering(context);
    match covered_beyond(&range.span).filter(|beyond| is_covering && beyond.overlaps(keys)) {
        Some(beyond) if !mutant!("covering-region-clipped") => {
            Err(failure::key_not_in_region(&beyond.start, range))
        }
        _ => Ok(keys.intersection(&range.span)),
    }
}

/// The part of an interval of transactional keys (plain) that lies in the range.
pub(crate) fn txn_span(range: &RangeDescriptor, keys: &KeyRange) -> KeySpan {
    KeySpan::of(keys).clip(&range.span)
}

/// Refuses a transactional scan of a range below the lowest encoding. A client decodes the end of its covering region as
/// "no bound", and would take the empty result for that of the whole scan.
pub(crate) fn txn_scan(range: &RangeDescriptor, start: &[u8]) -> Result<(), Failure> {
    let is_below = !range.span.end.is_empty() && range.span.end <= key::encode(&[]);
    if is_below { Err(failure::key_not_in_region(start, range)) } else { Ok(()) }
}

/// The interval that a scan covers. A reverse scan names its upper bound first.
pub(crate) fn scanned(start: Bytes, end: Bytes, reverse: bool) -> KeyRange {
    match reverse {
        false => KeyRange { start, end },
        true => KeyRange { start: end, end: start },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_whose_end_decodes_as_no_bound_serves_no_transactional_scan() {
        let scan = |end: Vec<u8>| {
            let range = RangeDescriptor { span: KeyRange::new("", end), ..Default::default() };
            txn_scan(&range, b"").is_ok()
        };
        assert_eq!([scan(vec![0; 12]), scan(key::encode(b""))], [false; 2]);
        assert_eq!([scan(key::encode(b"\0")), scan(Vec::new())], [true; 2]);
    }

    #[test]
    fn a_scan_of_a_covering_region_is_never_clipped_to_its_range() {
        let span = KeyRange::new(key::encode(b"m"), "session:4");
        let range = RangeDescriptor { span: span.clone(), ..RangeDescriptor::default() };
        let clip = |view: BoundsView, keys: KeyRange| {
            let region_id = view.show((&range).into()).unwrap().id;
            let mut context = Context { region_id, ..Context::default() };
            view.mark(&mut context);
            raw_span(Some(&context), &range, &keys).ok()
        };
        assert_eq!(clip(BoundsView::Raw, KeyRange::all()), Some(span));
        let inside = KeyRange::new("n", "session:2");
        for view in [BoundsView::Covering, BoundsView::Exact] {
            assert_eq!(clip(view, inside.clone()), Some(inside.clone()));
            assert_eq!(clip(view, KeyRange::all()), None, "a scan loses rows");
        }
    }
}
