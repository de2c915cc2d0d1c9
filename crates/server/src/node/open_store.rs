//! Opens the on-disk store, and handles a store that fails or is damaged or stale.

use std::sync::Arc;
use std::time::Duration;

use cribwork_config::NodeSettings;
use cribwork_engine::{
    Engine, EngineError, EngineOptions, RocksEngine, Watched, WriteBack, finish_set_aside,
    has_database, note_damage, noted_damage, set_aside,
};
use cribwork_rpc::process_metrics::open_files_max;
use cribwork_rpc::records::NodeRecords;
use cribwork_rpc::{PeerClients, STALE_CODE, STALE_HINT, ServerError};
use cribwork_security::Guard;
use cribwork_types::{CodedError, Runtime};
use tokio_util::sync::CancellationToken;

use super::{master_keys, rebuild_check};
use crate::lineage::check_before_start;
use crate::state::FatalHook;

/// Exit code of a process whose disk failed (`EX_SOFTWARE` of sysexits).
const EXIT_DISK_FAILED: i32 = 70;
/// How long the exiting process waits for the damage marker to be written.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);

/// The engine's options. Table files may take half of the `files` that the process may open; connections need the rest.
fn engine_options(config: &NodeSettings, files: Option<usize>) -> EngineOptions {
    let options = config.engine.options().at_scale();
    let half = files.map_or(i32::MAX, |files| i32::try_from(files / 2).unwrap_or(i32::MAX));
    EngineOptions { open_files_max: options.open_files_max.min(half), ..options }
}

/// Makes `engine` report its failures, and adds the write-back cache, whose task runs until `stop`.
pub(crate) fn wrap(
    engine: Arc<dyn Engine>,
    config: &NodeSettings,
    on_fatal: &FatalHook,
    runtime: &Arc<dyn Runtime>,
    stop: &CancellationToken,
) -> Arc<dyn Engine> {
    let watched = Watched::new(engine, on_fatal.clone());
    let engine = WriteBack::new(watched, config.engine.block_cache as usize);
    engine.start_threads(runtime.worker_steps().len());
    let maintain = stop.clone().run_until_cancelled_owned(engine.maintain(runtime.clone()));
    runtime.spawn(Box::pin(async move {
        maintain.await;
    }));
    engine
}

/// Returns `engine` unless a reachable peer proves that it is an older copy or a duplicate.
pub(crate) async fn checked(
    engine: Arc<dyn Engine>,
    config: &NodeSettings,
    guard: &Guard,
    peers: &PeerClients,
    runtime: &dyn Runtime,
) -> Result<Arc<dyn Engine>, ServerError> {
    objection(&engine, config, guard, peers, runtime).await?.map_or(Ok(engine), Err)
}

/// Asks the peers whether the store may run. Its security policy decides how they are dialled, so that is restored
/// first.
async fn objection(
    engine: &Arc<dyn Engine>,
    config: &NodeSettings,
    guard: &Guard,
    peers: &PeerClients,
    runtime: &dyn Runtime,
) -> Result<Option<ServerError>, ServerError> {
    guard.restore(&NodeRecords::new(engine.clone()))?;
    check_before_start(&**engine, config, peers, runtime).await
}

/// Wraps the error for a stale store, so that it can be passed to a [`FatalHook`].
pub(crate) fn stale(refusal: &ServerError) -> EngineError {
    EngineError::Io { what: STALE_CODE, detail: refusal.to_string() }
}

/// Opens the store in the data directory. With `rebuild-damaged`, a damaged or stale store is moved aside and replaced
/// by an empty one, provided that the cluster does not need it.
///
/// # Errors
/// [`EngineError`] from [`RocksEngine::open`] and [`set_aside`]; [`ServerError::StillNeeded`].
pub(crate) async fn open(
    config: &NodeSettings,
    guard: &Guard,
    peers: &PeerClients,
    runtime: &dyn Runtime,
) -> Result<Arc<dyn Engine>, ServerError> {
    let dir = &config.data_dir;
    let wanted = engine_options(config, open_files_max());
    let options = wanted.clone().within_volume_of(dir);
    let divisor = cribwork_types::scale::divisor();
    if divisor > 1 {
        tracing::warn!(divisor, "CRIBWORK_SCALE makes this node a scale model, for tests only");
    }
    if options != wanted {
        tracing::info!(
            data_memtable = options.data_memtable_bytes,
            raft_memtable = options.raft_memtable_bytes,
            memtables_max = options.memtables_bytes_max,
            wal_max = options.wal_bytes_max,
            "the volume is small: using smaller memtables and a smaller write-ahead log"
        );
    }
    let keys = master_keys::read(config, runtime).await?;
    let open = || RocksEngine::open_with(dir, options.clone(), &keys);
    let noted = noted_damage(dir)?;
    if !config.rebuild_damaged {
        if let Some(why) = noted {
            let note = dir.join("DAMAGED");
            let note = note.display();
            tracing::warn!(why, %note, "the store was found damaged: use --rebuild-damaged, or remove the marker file");
        }
        let checked = checked(open()?, config, guard, peers, runtime).await;
        if let Err(ServerError::Engine(error @ EngineError::Corruption { .. })) = &checked {
            note_damage(dir, error)?;
        }
        return checked;
    }
    finish_set_aside(dir)?;
    let why = match noted {
        Some(noted) if has_database(dir)? => noted,
        _ => match open() {
            Err(error @ EngineError::Corruption { .. }) if has_database(dir)? => error.to_string(),
            opened => {
                let engine: Arc<dyn Engine> = opened?;
                match objection(&engine, config, guard, peers, runtime).await {
                    Ok(None) => return Ok(engine),
                    Ok(Some(why))
                    | Err(why @ ServerError::Engine(EngineError::Corruption { .. })) => {
                        why.to_string()
                    }
                    Err(error) => return Err(error),
                }
            }
        },
    };
    tracing::error!(why, "the store is damaged or stale: checking whether it is safe to rebuild");
    rebuild_check::wait_until_safe(config, peers, runtime).await?;
    let aside = set_aside(dir)?;
    let aside = aside.display();
    tracing::warn!(%aside, "the damaged store was set aside: this node joins as a new, empty store");
    Ok(open()?)
}

/// The default [`FatalHook`], which exits the process. A failed fsync may have dropped dirty pages, and a corrupt block
/// may not be the only one, so further responses could be wrong.
pub(crate) fn exit_on_failure(config: &NodeSettings, runtime: &Arc<dyn Runtime>) -> FatalHook {
    let (dir, runtime) = (config.data_dir.clone(), runtime.clone());
    Arc::new(move |error: EngineError| {
        if let EngineError::Io { what: STALE_CODE, detail } = &error {
            tracing::error!(code = STALE_CODE, hint = STALE_HINT, "stopping: {detail}");
            crate::process_log::exit(EXIT_DISK_FAILED);
        }
        let (code, hint) = (error.code(), error.hint());
        tracing::error!(%error, code, hint, "disk error: stopping, because stored data may be lost or corrupt");
        if matches!(error, EngineError::Corruption { .. }) {
            // Write on another thread: a failing disk may hang, and the process must still exit.
            let (noted, is_noted) = std::sync::mpsc::sync_channel(1);
            let dir = dir.clone();
            runtime.spawn_worker(
                "note-damage",
                Box::pin(async move {
                    if let Err(error) = note_damage(&dir, &error) {
                        tracing::warn!(%error, "cannot write the damage marker");
                    }
                    // The send fails if the wait has timed out.
                    let _ = noted.send(());
                }),
            );
            // Exit whether or not the marker was written.
            let _ = is_noted.recv_timeout(MARKER_TIMEOUT);
        }
        crate::process_log::exit(EXIT_DISK_FAILED);
    })
}

#[cfg(test)]
mod tests {
    use cribwork_runtime::TokioRuntime;
    use cribwork_transport::TcpConnector;

    use super::*;

    /// A missing database may just be unmounted, so no peer is asked and nothing is moved aside.
    #[tokio::test]
    async fn a_damaged_store_whose_database_is_missing_is_not_replaced() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data_dir = dir.path().to_owned();
        let config = NodeSettings { data_dir, rebuild_damaged: true, ..NodeSettings::default() };
        let runtime: Arc<dyn Runtime> =
            Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        let peers = PeerClients::new(Arc::new(TcpConnector), runtime.clone());
        let admission =
            cribwork_rpc::admission::Admission::new(Default::default(), runtime.clone());
        let guard =
            Guard::new(Default::default(), None, false, &admission, runtime.clone()).unwrap();
        drop(open(&config, &guard, &peers, &*runtime).await.unwrap());
        let found = EngineError::Corruption { what: "block", detail: "x".into() };
        note_damage(dir.path(), &found).unwrap();
        std::fs::rename(dir.path().join("db"), elsewhere.path().join("db")).unwrap();
        let refused = open(&config, &guard, &peers, &*runtime).await.err().unwrap();
        assert_eq!(refused.code(), "CW-ENGINE-CORRUPTION", "{refused}");
        assert!(!dir.path().join("damaged").exists());
    }

    #[test]
    fn table_files_leave_half_of_the_open_files() {
        let tables = |files| engine_options(&NodeSettings::default(), files).open_files_max;
        assert_eq!([Some(1024), Some(1 << 40), None].map(tables), [512, 2048, 2048]);
    }
}
