//! The range epoch: the version of a range's membership and bounds.

use std::fmt;

/// Increases whenever a range's bounds or membership change, so that a command evaluated under one epoch never takes
/// effect under another (`metapb.RegionEpoch` on the wire).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeEpoch {
    /// Increases with every conf change.
    pub conf_ver: u64,
    /// Increases with every split and merge, by the number of ranges created or merged.
    pub version: u64,
}

impl RangeEpoch {
    /// The epoch of a new range.
    pub const INITIAL: RangeEpoch = RangeEpoch { conf_ver: 1, version: 1 };

    /// True if `self` is older than `other` in either component, which means that `self` is stale.
    pub fn is_behind(&self, other: &RangeEpoch) -> bool {
        self.version < other.version || self.conf_ver < other.conf_ver
    }
}

impl fmt::Display for RangeEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.conf_ver, self.version)
    }
}
