//! The mutants of this crate that have their own logic. Outside the simulator they do nothing.

use cribwork_types::mutant;

use crate::{Engine, EngineError, cache_only};

/// `DamageAsAbsence`, `MissAsAbsence`: turn corruption or a cache miss into an empty result.
pub(crate) fn hide_error<T: Default>(read: Result<T, EngineError>) -> Result<T, EngineError> {
    match read {
        Err(EngineError::Corruption { .. }) if mutant!("damage-as-absence") => Ok(T::default()),
        Err(error) if mutant!("miss-as-absence") && cache_only::is_miss(&error) => Ok(T::default()),
        read => read,
    }
}

/// `AckBeforeFsync`: syncs the previous batch, whose callbacks have already run.
pub(crate) fn sync_previous_batch(engine: &dyn Engine) -> Result<(), EngineError> {
    if mutant!("ack-before-fsync") { engine.sync() } else { Ok(()) }
}
