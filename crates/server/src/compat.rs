//! Released paths of items that now live in other crates.

/// The admin service, from `cribwork-pd`.
pub mod admin {
    pub use cribwork_pd::{AdminService, InitHook};
}

/// Cluster health checks, from `cribwork-health`.
pub mod health {
    pub use cribwork_health::{
        Contact, Health, NoAnswer, PlacementView, Prober, Problem, ProblemKind, Survey,
        UNREACHABLE, Verdict, judge,
    };
    #[doc(hidden)]
    pub use cribwork_health::{Relays, StopRisk, stop_risk};
}

/// The key-value service, from `cribwork-kv`.
pub mod kv {
    pub use cribwork_kv::{
        KvLimits, KvMetrics, KvParts, KvService, LockWaits, RangeOps, UNDETERMINED,
    };
}

/// The `pdpb.PD` service, from `cribwork-pd`.
pub mod pd {
    pub use cribwork_pd::PdService;
}

/// The placement driver, from `cribwork-pd`.
pub mod place {
    /// The former name of `PlacementDriver`.
    #[deprecated(note = "renamed to `PlacementDriver`")]
    pub type Place = PlacementDriver;
    /// The former name of `PlacementDriverParts`.
    #[deprecated(note = "renamed to `PlacementDriverParts`")]
    pub type PlaceParts = PlacementDriverParts;
    /// The former name of `PlacementMetrics`.
    #[deprecated(note = "renamed to `PlacementMetrics`")]
    pub type PlaceMetrics = PlacementMetrics;
    pub use cribwork_pd::{PlacementDriver, PlacementDriverParts, PlacementMetrics};
}
