//! What the snapshots that a node is sending share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use cribwork_namespace::{Failure, FailureKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of snapshots that a node sends at a time. Each has its own buffers and temporary file.
const SAVES_MAX: usize = 4;

pub(crate) struct Saves {
    slots: Arc<Semaphore>,
    /// The node's data directory, if it has one.
    pub(crate) directory: OnceLock<PathBuf>,
}

impl Default for Saves {
    fn default() -> Self {
        Self { slots: Arc::new(Semaphore::new(SAVES_MAX)), directory: OnceLock::new() }
    }
}

impl Saves {
    pub(crate) fn take_slot(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let why = format!("a node sends at most {SAVES_MAX} snapshots at a time: try again later");
        let slot = self.slots.clone().try_acquire_owned();
        slot.map_err(|_| Failure::new(FailureKind::OverLimit, why))
    }
}
