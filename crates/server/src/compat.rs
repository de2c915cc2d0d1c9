//! Released paths of items that now live in other crates.

/// The admin service, from `cribwork-pd`.
pub mod admin {
    pub use cribwork_pd::admin::{AdminService, InitHook};
}

/// The key-value service, from `cribwork-kv`.
pub mod kv {
    pub use cribwork_kv::{
        KvLimits, KvMetrics, KvParts, KvService, LockWaits, RangeOps, UNDETERMINED,
    };
}

/// The `pdpb.PD` service, from `cribwork-pd`.
pub mod pd {
    pub use cribwork_pd::pd::PdService;
}

/// The placement driver, from `cribwork-pd`.
pub mod place {
    pub use cribwork_pd::place::{Place, PlaceMetrics, PlaceParts};
}
