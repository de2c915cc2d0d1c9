//! What readers see: the buffer on top of the engine. They take no lock for it (docs/decisions/0110).
//!
//! Invariant: the layers are replaced after each change to the engine's data, before its writer returns. So while they
//! stay the same, the engine either has none of the buffer's changes, or all that the buffer will ever have.

use std::sync::{Arc, OnceLock};

use cribwork_types::mutant;

use super::buffer::Buffer;
use super::cached::{Cached, CachedSnapshot};
use super::snapshot::WriteBackSnapshot;
use crate::sync::ArcSwap;

#[derive(Default)]
struct Layers {
    buffer: Arc<Buffer>,
    /// The snapshot that readers of data share, because RocksDB locks the whole database to take one. It is always of
    /// the newest data, so it keeps no old rows from compaction.
    stored: OnceLock<Arc<CachedSnapshot>>,
}

/// The current layers of one store.
#[derive(Default)]
pub(super) struct CurrentLayers(ArcSwap<Layers>);

impl CurrentLayers {
    pub(super) fn buffer(&self) -> Arc<Buffer> {
        self.0.load().buffer.clone()
    }

    /// Starts an empty buffer, because the engine has the changes of the last one.
    pub(super) fn note_drain(&self) {
        self.0.store(Arc::default());
    }

    /// Ends the shared snapshot, because the engine's data has changed.
    pub(super) fn note_change(&self) {
        if !mutant!("shared-snapshot-outlives-write") {
            self.0.rcu(|old| Layers { buffer: old.buffer.clone(), stored: OnceLock::new() });
        }
    }

    /// A snapshot of everything that was written to `cached` or buffered before the call.
    pub(super) fn snapshot(&self, cached: &Arc<Cached>) -> WriteBackSnapshot {
        self.with_buffer(|_| Arc::new(cached.snapshot()))
    }

    /// As [`Self::snapshot`], but it may lack the newest Raft entries and votes.
    pub(super) fn data_snapshot(&self, cached: &Arc<Cached>) -> WriteBackSnapshot {
        self.with_buffer(|layers| {
            layers.stored.get().cloned().unwrap_or_else(|| {
                // It is taken first, so that no other reader waits for the engine.
                let own = Arc::new(cached.snapshot());
                layers.stored.get_or_init(|| own).clone()
            })
        })
    }

    fn with_buffer(&self, stored: impl Fn(&Layers) -> Arc<CachedSnapshot>) -> WriteBackSnapshot {
        loop {
            let layers = self.0.load();
            let stored = stored(&layers);
            // In this order, the view is complete if the engine has been given the buffer.
            let buffer = layers.buffer.view();
            if Arc::ptr_eq(&layers, &self.0.load()) || mutant!("old-buffer-over-new-engine") {
                return WriteBackSnapshot { buffer, stored };
            }
        }
    }
}
