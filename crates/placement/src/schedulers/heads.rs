//! The rules for the heads of etcd namespaces.
//!
//! A head's leader orders all writes of its namespace and keeps the deadlines of its leases, so a leadership transfer
//! pauses the namespace. Balancing counts a head's leader, but does not move it. A head is found by its start bound,
//! and holds the whole index, so it takes part in no merge.

use cribwork_types::namespace::Name;
use cribwork_types::{RangeDescriptor, StoreId};

use crate::RangeView;

/// Why balancing leaves the leader of a head where it is.
pub(crate) const LEADER_STAYS: &str =
    "it is the head of an etcd namespace, whose leader is not moved for balance";

/// True for the head of a namespace.
pub(crate) fn is_head(range: &RangeDescriptor) -> bool {
    Name::of_head(&range.span.start).is_some()
}

/// True if `range` is a head that `store` leads.
pub(crate) fn is_led_by(range: &RangeView, store: StoreId) -> bool {
    range.leader.is_some_and(|leader| leader.store == store) && is_head(&range.descriptor)
}

/// Why two ranges are never merged, if one of them is a head.
pub(crate) fn merge_blocker(pair: [&RangeDescriptor; 2]) -> Option<String> {
    pair.into_iter().find_map(|range| {
        let (id, name) = (range.id, Name::of_head(&range.span.start)?);
        Some(format!("range {id} is the head of etcd namespace {name}, and is never merged"))
    })
}
