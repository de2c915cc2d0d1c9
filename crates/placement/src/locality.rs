//! Regions and zones. A store's zone is `REGION/ZONE`, or one name that counts as both. An empty zone is shared with no
//! other store.

/// The region of a zone.
pub(crate) fn region(zone: &str) -> &str {
    zone.split_once('/').map_or(zone, |(region, _)| region)
}

pub(crate) fn same_zone(a: &str, b: &str) -> bool {
    !a.is_empty() && a == b
}

pub(crate) fn same_region(a: &str, b: &str) -> bool {
    !a.is_empty() && !b.is_empty() && region(a) == region(b)
}

/// True if `place` names this zone or its region.
pub(crate) fn is_in(zone: &str, place: &str) -> bool {
    zone == place || region(zone) == place
}

/// True if a store could be in both places.
pub(crate) fn overlap(a: &str, b: &str) -> bool {
    is_in(a, b) || is_in(b, a)
}
