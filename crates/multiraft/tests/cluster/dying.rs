//! A disk that fails at a chosen moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{EngineError, MemoryEngine};
use cribwork_types::Mutation;

/// Wraps `engine` so that it accepts the first batch with a mutation for which `is_last` holds, and then fails every
/// write and sync. The flag is set from that batch on.
pub fn dying_disk(
    engine: &Arc<MemoryEngine>,
    is_last: fn(&Mutation) -> bool,
) -> (Arc<HookedEngine>, Arc<AtomicBool>) {
    let (disk, is_dead) = (HookedEngine::new(engine.clone()), Arc::new(AtomicBool::new(false)));
    let flag = is_dead.clone();
    disk.set_hook(move |operation| match operation {
        Operation::Write(_) | Operation::Sync if flag.load(Ordering::SeqCst) => {
            Err(EngineError::Io { what: "disk", detail: "the power is off".to_owned() })
        }
        Operation::Write(batch) if batch.mutations.iter().any(is_last) => {
            flag.store(true, Ordering::SeqCst);
            Ok(())
        }
        _ => Ok(()),
    });
    (disk, is_dead)
}
