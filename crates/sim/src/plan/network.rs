//! The lasting faults of the network scenarios.

use std::time::Duration;

/// The longest round trip between two nodes, milliseconds.
pub(crate) const ROUND_TRIP_MAX_MS: u64 = 300;

/// None of them leaves the cluster without a connected quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetworkFault {
    /// One node at a time must receive megabytes over slow links.
    Bandwidth,
    /// All round trips are long, and one node at a time crashes.
    LongDelays,
    /// All delays change every few seconds.
    ChangingDelays,
    /// One link at a time is cut.
    Cuts,
    /// Name lookups take seconds, and one node at a time crashes.
    SlowLookups,
    /// One node at a time shuts down and starts again.
    PlannedRestarts,
    /// One node at a time is stuck in one of its stages.
    Stalls,
}

impl NetworkFault {
    /// The longest round trip that it causes.
    pub(crate) fn round_trip_max(self) -> Duration {
        match self {
            Self::LongDelays | Self::ChangingDelays => Duration::from_millis(ROUND_TRIP_MAX_MS),
            _ => Duration::ZERO,
        }
    }
}
