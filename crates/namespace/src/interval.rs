//! Intervals of user keys.

use bytes::Bytes;
use cribwork_proto::etcd::cribwork::relay::Interval;
use cribwork_types::KeyRange;

/// The keys that a request names by `key` and `range_end`.
pub fn interval(key: &Bytes, range_end: &Bytes) -> KeyRange {
    let end = match &range_end[..] {
        b"" => successor(key),
        b"\0" => Bytes::new(),
        _ => range_end.clone(),
    };
    KeyRange { start: key.clone(), end }
}

/// The lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Converts an interval for a call between nodes.
pub fn to_wire(keys: &KeyRange) -> Interval {
    Interval { start: keys.start.clone(), end: keys.end.clone() }
}

/// The reverse of [`to_wire`].
pub fn from_wire(keys: &Interval) -> KeyRange {
    KeyRange { start: keys.start.clone(), end: keys.end.clone() }
}
