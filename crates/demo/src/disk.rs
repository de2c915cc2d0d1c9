//! A store that can be slowed down and reopened.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{Engine, EngineError, RocksEngine};
use cribwork_server::Config;
use cribwork_types::{Runtime, RuntimeExt};
use tokio::sync::watch;

use crate::faults::Faults;

/// What a slow disk adds to each sync: twice the default `slow_sync`, so that the node gives up its leaderships.
const SYNC_DELAY: Duration = Duration::from_millis(200);
/// How long a restart waits for the stopped node's store to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL: Duration = Duration::from_millis(20);

/// The disk of the node at `index`.
pub struct FaultyDisk {
    index: usize,
    faults: watch::Receiver<Vec<Faults>>,
    last_opened: Weak<RocksEngine>,
}

impl FaultyDisk {
    pub fn new(index: usize, faults: watch::Receiver<Vec<Faults>>) -> Self {
        Self { index, faults, last_opened: Weak::new() }
    }

    /// Opens the store in the data directory of `config`.
    pub(crate) async fn open(
        &mut self,
        config: &Config,
        runtime: &dyn Runtime,
    ) -> Result<Arc<dyn Engine>, EngineError> {
        let deadline = runtime.now() + CLOSE_TIMEOUT;
        let store = loop {
            let (directory, options) = (config.data_dir.clone(), config.engine.options());
            match runtime.blocking(move || RocksEngine::open(&directory, options)).await {
                Err(EngineError::Locked { .. }) if runtime.now() < deadline => {
                    runtime.sleep(CLOSE_POLL).await;
                }
                // A request from before the stop still refers to the store. Its node no longer appends or applies.
                Err(error @ EngineError::Locked { .. }) => {
                    tracing::warn!(
                        "the stopped node's store has not closed; restarting on the open one"
                    );
                    break self.last_opened.upgrade().ok_or(error)?;
                }
                opened => break opened?,
            }
        };
        self.last_opened = Arc::downgrade(&store);
        let (engine, index, faults) = (HookedEngine::new(store), self.index, self.faults.clone());
        engine.set_hook(move |operation| {
            if matches!(operation, Operation::Sync) && faults.borrow()[index].slow {
                delay_sync();
            }
            Ok(())
        });
        Ok(engine)
    }
}

#[allow(clippy::disallowed_methods, reason = "a slow disk blocks the calling thread")]
fn delay_sync() {
    std::thread::sleep(SYNC_DELAY);
}
