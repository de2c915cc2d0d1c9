//! The incoming files of a [`crate::MemoryEngine`].
//!
//! A crash has the worst outcome that a disk allows: a removal and an ingestion are durable at once, and a set that was
//! not finished still exists but cannot be ingested.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use cribwork_types::{Cf, Mutation, WriteBatch};

use super::state::State;
use crate::EngineError;
use crate::incoming::{Incoming, missing};
use crate::sync::{Mutex, RwLock};

/// Rows in a file. Few, so that small snapshots have several files.
const FILE_ROWS: usize = 16;

#[derive(Clone, Default)]
struct Set {
    /// The puts of each column family.
    rows: BTreeMap<Cf, Vec<Mutation>>,
    is_finished: bool,
}

#[derive(Default)]
pub(super) struct MemoryIncoming {
    pub(super) state: Arc<RwLock<State>>,
    sets: Mutex<BTreeMap<u64, Set>>,
}

impl MemoryIncoming {
    /// The files after a crash that leaves the store as `state`.
    pub(super) fn after_crash(&self, state: Arc<RwLock<State>>) -> Self {
        Self { state, sets: Mutex::new(self.sets.lock().clone()) }
    }
}

impl Incoming for MemoryIncoming {
    fn append(&self, set: u64, rows: &WriteBatch) -> Result<(), EngineError> {
        let mut sets = self.sets.lock();
        let set = sets.entry(set).or_default();
        for row in &rows.mutations {
            let Mutation::Put { cf, key, .. } = row else { continue };
            let family = set.rows.entry(*cf).or_default();
            if matches!(family.last(), Some(Mutation::Put { key: last, .. }) if last >= key) {
                let detail = "keys must ascend".to_owned();
                return Err(EngineError::Io { what: "write table file", detail });
            }
            family.push(row.clone());
        }
        Ok(())
    }

    fn finish(&self, set: u64) -> Result<Vec<(Cf, u32)>, EngineError> {
        let mut sets = self.sets.lock();
        let Some(set) = sets.get_mut(&set) else { return Ok(Vec::new()) };
        set.is_finished = true;
        Ok(set.rows.iter().map(|(cf, rows)| (*cf, rows.len().div_ceil(FILE_ROWS) as u32)).collect())
    }

    fn ingest(&self, set: u64, cf: Cf, files: Range<u32>) -> Result<(), EngineError> {
        let (sets, mut rows) = (self.sets.lock(), WriteBatch::new());
        let family = sets.get(&set).filter(|it| it.is_finished).and_then(|it| it.rows.get(&cf));
        for number in files {
            let file = family.and_then(|rows| rows.chunks(FILE_ROWS).nth(number as usize));
            rows.mutations.extend_from_slice(file.ok_or_else(|| missing(set, cf, number))?);
        }
        self.state.write().ingest(&rows);
        Ok(())
    }

    fn remove(&self, set: u64) -> Result<(), EngineError> {
        self.sets.lock().remove(&set);
        Ok(())
    }

    fn sets(&self) -> Result<Vec<u64>, EngineError> {
        Ok(self.sets.lock().keys().copied().collect())
    }
}
