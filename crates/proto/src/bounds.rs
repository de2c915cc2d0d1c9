//! How a range with a raw bound is shown to each kind of client (decision 0066).
//!
//! Transactional clients decode both bounds of a region, and a lookup does not say which API its client uses. So a range
//! whose end is a raw bound is usually shown as a *covering region*, which also spans the raw-only ranges after it.
//!
//! Invariant: an id and an epoch stand for one pair of bounds, so a store knows which keys a request's sender expects it
//! to serve.

use cribwork_types::{KeyRange, RangeEpoch, RangeId, key, quirk};

use crate::kvrpcpb::Context;
use crate::metapb::{Region, RegionEpoch};
use crate::pdpb::RequestHeader;

/// Marks the id under which a raw client sees the true bounds of a range that is also shown as a covering region.
const ALIAS: u64 = 1 << 62;
/// The version at which TiKV's clients see raw-only ranges, because client-go caches no region over one of a higher
/// version. A split raises every true version above it.
const RAW_ONLY_VERSION: u64 = RangeEpoch::INITIAL.version;
/// `Context.buckets_version` of a request that was routed by true bounds. No other client sets it, because no lookup
/// returns buckets.
const EXACT_BUCKETS: u64 = 1;
/// The first of the values of `RequestHeader.sender_id` that name a view. Every release forwards that field.
const SENDER_BASE: u64 = u64::from_be_bytes(*b"cribwrk\0");

/// The form in which a client sees ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundsView {
    /// True descriptors, for `cribwork-client` and nodes.
    Exact,
    /// True bounds, under ids and epochs that TiKV's clients can cache beside covering regions.
    Raw,
    /// Encoded bounds only. It suits every client.
    Covering,
}

impl BoundsView {
    /// The view of `cribwork-client`. The simulator also runs it as released versions behave.
    pub fn of_own_client() -> Self {
        if quirk::fires("covering-regions", 1) { Self::Covering } else { Self::Exact }
    }

    /// The view by which a request was routed. A request to a raw-only range may count as [`Self::Covering`].
    pub fn of_context(context: Option<&Context>) -> Self {
        match context {
            Some(context) if context.buckets_version == EXACT_BUCKETS => Self::Exact,
            Some(context) if context.region_id & ALIAS != 0 => Self::Raw,
            _ => Self::Covering,
        }
    }

    /// Records in a request that it was routed by this view.
    pub fn mark(self, context: &mut Context) {
        context.buckets_version = if self == Self::Exact { EXACT_BUCKETS } else { 0 };
    }

    /// The `sender_id` of a lookup whose client accepts this view.
    pub const fn sender_id(self) -> u64 {
        SENDER_BASE + self as u64
    }

    /// The view that the sender of a lookup accepts, if the header names one.
    pub fn of_header(header: Option<&RequestHeader>) -> Option<Self> {
        let sender = header?.sender_id;
        [Self::Exact, Self::Raw, Self::Covering].into_iter().find(|it| it.sender_id() == sender)
    }

    /// The view of a lookup by `keys`, from a client that accepts this one. Only a raw client looks up a key that is no
    /// encoding.
    pub fn for_keys(self, keys: &[&[u8]]) -> Self {
        match self {
            Self::Raw if keys.iter().all(|it| key::is_bound(it)) => Self::Covering,
            view => view,
        }
    }

    /// The view of a lookup by `id`, from a client that accepts this one, if the range starts at `start`.
    pub fn for_id(self, id: u64, start: &[u8]) -> Self {
        match self {
            Self::Raw if id & ALIAS == 0 && !key::is_raw_bound(start) => Self::Covering,
            view => view,
        }
    }

    /// A true descriptor as this view shows it; `None` if a covering region stands for it.
    pub fn show(self, mut range: Region) -> Option<Region> {
        let is_raw_only = key::is_raw_bound(&range.start_key);
        match self {
            Self::Exact => {}
            _ if range.id & ALIAS != 0 => {}
            Self::Covering if is_raw_only => return None,
            Self::Raw if is_raw_only => {
                let conf_ver = range.region_epoch.unwrap_or_default().version;
                range.region_epoch = Some(RegionEpoch { conf_ver, version: RAW_ONLY_VERSION });
            }
            _ if !key::is_raw_bound(&range.end_key) => {}
            Self::Raw => range.id |= ALIAS,
            Self::Covering => range.end_key = key::ceiling(&range.end_key),
        }
        Some(range)
    }
}

/// The range behind an id of any view.
pub const fn range_id(shown: u64) -> RangeId {
    RangeId(shown & !ALIAS)
}

/// The true version behind an epoch of any view. `is_raw_only` describes the range.
pub fn true_version(shown: RangeEpoch, is_raw_only: impl FnOnce() -> bool) -> u64 {
    if shown.version == RAW_ONLY_VERSION && is_raw_only() { shown.conf_ver } else { shown.version }
}

/// The keys that the covering region of a range has beyond the range's `span`; `None` if there are none.
pub fn covered_beyond(span: &KeyRange) -> Option<KeyRange> {
    (key::is_raw_bound(&span.end) && !key::is_raw_bound(&span.start))
        .then(|| KeyRange { start: span.end.clone(), end: key::ceiling(&span.end) })
}

#[cfg(test)]
mod tests {
    use prost::bytes::Bytes;

    use super::*;

    fn range(id: u64, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Region {
        let region_epoch = Some(RegionEpoch { conf_ver: 3, version: 7 });
        Region { id, start_key: start.into(), end_key: end.into(), region_epoch, peers: Vec::new() }
    }

    #[test]
    fn an_id_and_an_epoch_have_one_pair_of_bounds() {
        let head = range(5, key::encode(b"m"), "session:4");
        let covering = BoundsView::Covering.show(head.clone()).unwrap();
        assert_eq!(covering, range(5, key::encode(b"m"), key::encode(b"session:")));
        let raw = BoundsView::Raw.show(head.clone()).unwrap();
        assert_eq!((raw.id == 5, range_id(raw.id)), (false, RangeId(5)));
        assert_eq!(Region { id: 5, ..raw }, head);

        let whole = range(6, key::encode(b"a"), key::encode(b"m"));
        for view in [BoundsView::Exact, BoundsView::Raw, BoundsView::Covering] {
            assert_eq!(view.show(whole.clone()), Some(whole.clone()));
        }
    }

    #[test]
    fn a_raw_only_range_keeps_its_version_in_every_view() {
        let raw_only = range(8, "session:4", key::encode(b"session:"));
        assert_eq!(BoundsView::Covering.show(raw_only.clone()), None);
        for view in [BoundsView::Exact, BoundsView::Raw] {
            let epoch = view.show(raw_only.clone()).unwrap().region_epoch.unwrap();
            assert_eq!(true_version(epoch.into(), || true), 7);
            assert_eq!(epoch.version == 1, view == BoundsView::Raw);
        }
    }

    #[test]
    fn a_lookup_that_a_transactional_client_could_send_gets_a_covering_region() {
        let view = |key: &[u8]| BoundsView::Raw.for_keys(&[key]);
        assert_eq!([view(b""), view(&key::encode(b"session:4"))], [BoundsView::Covering; 2]);
        assert_eq!(view(b"session:4"), BoundsView::Raw);
        assert_eq!(BoundsView::Covering.for_keys(&[b"session:4"]), BoundsView::Covering);
    }
}
