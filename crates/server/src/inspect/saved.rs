//! Saves the time series and events to the node's history file, and loads them at the next start.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_proto::cribwork::inspect::{HistoryRecord, SeriesResponse};
use cribwork_types::RuntimeExt;

use super::events;
use crate::state::{NodeState, RunningStore};

/// A crash loses at most this much history.
const PERIOD: Duration = Duration::from_secs(10);
/// How long a stopping node waits for its last save.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work` on a thread that may wait for the disk, if the node has a data directory.
async fn on_disk(node: Arc<NodeState>, work: fn(&NodeState, &RunningStore)) {
    if node.inspect.file.is_some() {
        let runtime = node.runtime.clone();
        runtime.blocking(move || node.running().into_iter().for_each(|it| work(&node, it))).await;
    }
}

/// Loads the file. It must run before the first sample.
pub(crate) async fn load(node: &Weak<NodeState>) {
    if let Some(node) = node.upgrade() {
        on_disk(node, read).await;
    }
}

/// Saves once per period.
pub(crate) async fn run(node: &Weak<NodeState>) {
    while let Some(node) = node.upgrade().filter(|it| it.inspect.file.is_some()) {
        node.runtime.sleep(PERIOD).await;
        on_disk(node, write).await;
    }
}

/// Saves what a stopping node has not saved yet.
pub(crate) async fn flush(node: &Arc<NodeState>) {
    // History is not worth a delayed stop.
    let _ = node.runtime.timeout(STOP_TIMEOUT, on_disk(node.clone(), write)).await;
}

fn read(node: &NodeState, running: &RunningStore) {
    let Some(file) = &node.inspect.file else { return };
    let records = file.lock().read().unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read the console's history; its charts start empty");
        }
        Vec::new()
    });
    let (own, now_ms) = ((running.cluster().get(), running.store().get()), node.runtime.wall_ms());
    for record in records.into_iter().filter(|it| (it.cluster_id, it.store) == own) {
        for series in &record.series {
            if let Some(history) = node.inspect.history_of(&series.namespace) {
                history.lock().restore(series, now_ms);
            }
        }
        record.events.into_iter().for_each(|event| events::restore(node, event));
    }
    node.inspect.is_loaded.store(true, Ordering::Release);
}

fn write(node: &NodeState, running: &RunningStore) {
    let state = &node.inspect;
    let Some(file) = state.file.as_ref().filter(|_| state.is_loaded.load(Ordering::Acquire)) else {
        return;
    };
    let mut file = file.lock();
    let now_ms = node.runtime.wall_ms();
    let saved = file.save(now_ms, |since_ms| {
        let mut series = Vec::from(state.history.lock().added_since(since_ms));
        for (name, history) in &state.namespaces {
            let named = |it| SeriesResponse { namespace: name.clone(), ..it };
            series.extend(history.lock().added_since(since_ms).map(named));
        }
        let (cluster_id, store) = (running.cluster().get(), running.store().get());
        let events = events::during(node, running, since_ms..now_ms);
        HistoryRecord { cluster_id, store, series, events }
    });
    // The disk monitor and the engine report a disk that is full or has failed.
    if let Err(error) = saved {
        tracing::debug!(%error, "cannot save the console's history");
    }
}
