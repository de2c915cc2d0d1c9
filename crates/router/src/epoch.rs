//! The epoch check, which keeps a command built for one epoch from taking effect under another.

use cribwork_types::{RangeDescriptor, RangeEpoch, RangeId};

/// Which parts of the epoch a command depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochNeed {
    /// Data commands depend on the bounds (`version`) only, so they stay valid across conf changes.
    Version,
    /// Admin commands: bounds and membership (`version` and `conf_ver`).
    Full,
}

/// The command's epoch does not match the range's. The command had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("range {range} has epoch {current}, the request was made for {request}")]
pub struct Stale {
    /// The range.
    pub range: RangeId,
    /// This replica's epoch.
    pub current: RangeEpoch,
    /// The request's epoch. If it is newer, this replica is behind.
    pub request: RangeEpoch,
}

/// Checks a command's epoch against the range's. A newer epoch is rejected too, because a replica that has not applied
/// the change must not run the command on the old bounds.
///
/// # Errors
/// [`Stale`] if a needed part differs.
pub fn check_epoch(
    descriptor: &RangeDescriptor,
    request: RangeEpoch,
    need: EpochNeed,
) -> Result<(), Stale> {
    let current = descriptor.epoch;
    let same = match need {
        EpochNeed::Version => current.version == request.version,
        EpochNeed::Full => current == request,
    };
    if same { Ok(()) } else { Err(Stale { range: descriptor.id, current, request }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_needs_bounds_and_admin_needs_everything() {
        let current = RangeEpoch { conf_ver: 3, version: 5 };
        let descriptor =
            RangeDescriptor { id: RangeId(1), epoch: current, ..RangeDescriptor::default() };
        let check = |conf_ver, version, need| {
            check_epoch(&descriptor, RangeEpoch { conf_ver, version }, need).is_ok()
        };
        assert!(check(3, 5, EpochNeed::Version) && check(3, 5, EpochNeed::Full));
        for conf_ver in [2, 4] {
            assert!(check(conf_ver, 5, EpochNeed::Version));
            assert!(!check(conf_ver, 5, EpochNeed::Full));
        }
        for version in [4, 6] {
            assert!(!check(3, version, EpochNeed::Version));
            assert!(!check(3, version, EpochNeed::Full));
        }
    }
}
