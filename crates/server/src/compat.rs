//! Released paths of items that now live in other crates.

/// The admin service, from `cribwork-pd`.
pub mod admin {
    pub use cribwork_pd::{AdminService, InitHook};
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
    #[deprecated(note = "renamed to `PlacementDriver`")]
    pub use cribwork_pd::PlacementDriver as Place;
    #[deprecated(note = "renamed to `PlacementDriverParts`")]
    pub use cribwork_pd::PlacementDriverParts as PlaceParts;
    #[deprecated(note = "renamed to `PlacementMetrics`")]
    pub use cribwork_pd::PlacementMetrics as PlaceMetrics;
    pub use cribwork_pd::{PlacementDriver, PlacementDriverParts, PlacementMetrics};
}
