//! What a node keeps for the `Inspect` service. The `inspect` folder updates and reports it.

use std::sync::Weak;
use std::time::Duration;

use cribwork_proto::cribwork::inspect::{Event, ReplicaResponse};
use cribwork_rpc::connection_limiter::ConnectionLimiter;
use cribwork_types::RangeId;
use cribwork_types::ring::Ring;
use parking_lot::Mutex;

use super::history::History;

const PEER_EVENTS_MAX: usize = 256;
const CACHED_INSPECTIONS_MAX: usize = 16;

/// An inspection that read large entries from disk, and is reused for a while.
pub(crate) struct CachedInspection {
    pub(crate) range: RangeId,
    /// By the runtime clock.
    pub(crate) until: Duration,
    pub(crate) response: ReplicaResponse,
}

#[derive(Default)]
pub(crate) struct InspectState {
    /// When the node started, by the runtime clock.
    pub(crate) started_at: Duration,
    /// The connections of the gRPC port.
    pub(crate) connections: Weak<ConnectionLimiter>,
    pub(crate) history: Mutex<History>,
    pub(crate) peer_events: Mutex<Ring<Event, PEER_EVENTS_MAX>>,
    pub(crate) inspections: Mutex<Ring<CachedInspection, CACHED_INSPECTIONS_MAX>>,
}

impl InspectState {
    pub(crate) fn new(started_at: Duration, connections: Weak<ConnectionLimiter>) -> Self {
        Self { started_at, connections, ..Self::default() }
    }
}
