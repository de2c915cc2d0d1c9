//! The installation of table files, with a crash before every step.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{IncomingStep, MemoryEngine};
use cribwork_testkit::{TestRuntime, wait_until};
use cribwork_types::{KeyRange, Mutation, ReplicaId, ReplicaRole, StoreId, Timestamp};
use parking_lot::Mutex;

use super::*;
use crate::format::log_id::LogId;
use crate::format::records::Members;
use crate::snapshot::staging::Staging;
use crate::snapshot::{RangeSnapshot, SnapshotData};
use crate::store::MultiRaft;
use crate::store::tests::RANGE;
use crate::testing::{descriptor, open_store};

/// More unsynced batches than an installation writes.
const UNSYNCED_MAX: usize = 4;

type Rows = Vec<(Cf, Bytes)>;

fn range(end: &'static str) -> RangeDescriptor {
    descriptor(RANGE, KeyRange::new("b", end), 3)
}

fn applied(index: u64) -> AppliedRecord {
    let (position, members) = (Some(LogId { term: 1, index }), Members::of(&range("y")).into());
    AppliedRecord { position, members_at: position, members, ..Default::default() }
}

fn puts(rows: &Rows) -> WriteBatch {
    let mut batch = WriteBatch::new();
    rows.iter().for_each(|(cf, key)| batch.put(*cf, key.clone(), "v"));
    batch
}

/// The snapshot's rows. They need three ingestions.
fn new_rows() -> Rows {
    let raw = (0..80).map(|number| (Cf::Raw, format!("d{number:02}").into()));
    [(Cf::Write, "c".into())].into_iter().chain(raw).collect()
}

/// Rows inside the snapshot's span, which ends at `m`, and outside of it.
fn old_rows() -> Rows {
    vec![(Cf::Lock, "e".into()), (Cf::Raw, "d00, old".into()), (Cf::Raw, "x".into())]
}

/// A store whose replica has `rows`, or is uninitialised if there are none.
fn store(rows: &Rows) -> Arc<MemoryEngine> {
    let (engine, mut batch) = (MemoryEngine::new(), puts(rows));
    let initialised = !rows.is_empty();
    let record = ReplicaRecord { id: ReplicaId(71), initialised, descriptor: range("y") };
    put_record(&mut batch, &record);
    if initialised {
        batch.put(Cf::State, keys::applied(RANGE), applied(3).encode());
    }
    batch.put(Cf::Raw, "y, a neighbour's", "v");
    engine.write(&batch).unwrap();
    engine.sync().unwrap();
    engine
}

/// The replica's rows, and its applied index if it is initialised.
fn state(engine: &MemoryEngine) -> (Rows, Option<u64>) {
    let (snapshot, mut rows) = (engine.snapshot(), Vec::new());
    assert!(snapshot.get(Cf::Raw, b"y, a neighbour's").unwrap().is_some());
    for (cf, span) in keys::data_spans(&range("y")) {
        let mut cursor = snapshot.cursor(cf, &span);
        let mut found = cursor.seek_to_first().unwrap();
        while found {
            rows.push((cf, Bytes::copy_from_slice(cursor.key())));
            found = cursor.next().unwrap();
        }
    }
    let stored = |key: Vec<u8>| snapshot.get(Cf::State, &key).unwrap().unwrap();
    let record = ReplicaRecord::decode(stored(keys::replica(RANGE))).unwrap();
    let applied = || AppliedRecord::decode(stored(keys::applied(RANGE))).unwrap().position.unwrap();
    (rows, record.initialised.then(|| applied().index))
}

fn has_files(engine: &dyn Engine) -> bool {
    !engine.incoming().unwrap().sets().unwrap().is_empty()
}

/// Stages a snapshot.
async fn staged(multi: &MultiRaft) -> RangeSnapshot {
    let staging = Staging::begin(&multi.node.context).unwrap();
    staging.push(puts(&new_rows())).unwrap();
    let mut descriptor = range("m");
    descriptor.epoch.version += 1;
    let (data, safe_point) = (SnapshotData::Staged(staging), Timestamp::ZERO);
    let snapshot = RangeSnapshot { descriptor, merging: None, safe_point, destroyed: None, data };
    snapshot.kept().await.unwrap();
    snapshot
}

async fn install(disk: Arc<dyn Engine>) {
    let multi = open_store(StoreId(1), disk.clone(), TestRuntime::new());
    let (replica, snapshot) = (multi.replica(RANGE).unwrap(), staged(&multi).await);
    let log = replica.open_log().unwrap();
    multi.node.applier.install(&replica, log, applied(90), snapshot).await.unwrap();
    wait_until("the files to be deleted", || !has_files(&*disk)).await;
}

type Crashes = Arc<Mutex<Vec<Arc<MemoryEngine>>>>;

/// Every store that a power cut could leave now.
fn crashes_of(engine: &MemoryEngine) -> impl Iterator<Item = Arc<MemoryEngine>> {
    (0..=UNSYNCED_MAX).map(|unsynced| engine.crash_keeping(unsynced))
}

/// Wraps `engine`, and collects the stores that a power cut could leave before each change.
fn crashing(engine: &Arc<MemoryEngine>) -> (Arc<HookedEngine>, Crashes) {
    let (disk, crashes) = (HookedEngine::new(engine.clone()), Crashes::default());
    let (engine, collected) = (engine.clone(), crashes.clone());
    disk.set_hook(move |operation| {
        if matches!(operation, Operation::Write(_) | Operation::Sync | Operation::Incoming(_)) {
            collected.lock().extend(crashes_of(&engine));
        }
        Ok(())
    });
    (disk, crashes)
}

/// Starts the store. Returns true if it then has the snapshot, and false if it has the `old` rows.
fn start(disk: &dyn Engine, engine: &MemoryEngine, old: &Rows) -> bool {
    assert!(resume(disk).unwrap().damaged.is_empty(), "an installation has lost its files");
    assert!(!has_files(engine), "a start left files behind");
    assert_eq!(engine.get(Cf::State, &keys::installation(RANGE)).unwrap(), None);
    let (rows, index) = state(engine);
    let is_new = index == Some(90);
    let expected = if is_new { new_rows() } else { old.clone() };
    assert!(rows == expected, "a crash left neither the old rows nor the new: {rows:?}");
    assert!(is_new || index == (!old.is_empty()).then_some(3));
    is_new
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_leaves_the_old_state_or_the_new() {
    for old in [Vec::new(), old_rows()] {
        let engine = store(&old);
        let (disk, crashes) = crashing(&engine);
        install(disk).await;
        let mut outcomes = BTreeSet::new();
        let crashes = std::mem::take(&mut *crashes.lock());
        for crashed in crashes {
            // The power may fail again during that start, or just after it.
            let (disk, again) = crashing(&crashed);
            let is_new = start(&*disk, &crashed, &old);
            for crashed in again.lock().drain(..).chain(crashes_of(&crashed)) {
                assert_eq!(start(&*crashed, &crashed, &old), is_new);
            }
            outcomes.insert(is_new);
        }
        assert_eq!(outcomes.len(), 2, "some crashes come before the installation, and some after");
        let acknowledged = engine.crash();
        assert!(start(&*acknowledged, &acknowledged, &old), "a power cut undid the installation");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_deletes_nothing_and_writes_no_row_to_the_log() {
    let disk = HookedEngine::new(store(&Vec::new()));
    let changed = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = changed.clone();
    disk.set_hook(move |operation| {
        if let Operation::Write(batch) = operation {
            seen.lock().extend(batch.mutations.iter().map(|mutation| match mutation {
                Mutation::Put { cf, .. }
                | Mutation::Delete { cf, .. }
                | Mutation::DeleteRange { cf, .. } => *cf,
            }));
        }
        Ok(())
    });
    install(disk).await;
    assert_eq!(*changed.lock(), BTreeSet::from([Cf::State]));
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_dropped_snapshot_are_deleted() {
    let engine = store(&old_rows());
    let snapshot = staged(&open_store(StoreId(1), engine.clone(), TestRuntime::new())).await;
    assert!(has_files(&*engine));
    drop(snapshot);
    wait_until("the files to be deleted", || !has_files(&*engine)).await;
    assert_eq!(state(&engine), (old_rows(), Some(3)));
}

#[tokio::test(start_paused = true)]
async fn an_installation_that_fails_keeps_its_files_for_the_next_start() {
    let engine = store(&old_rows());
    let disk = HookedEngine::new(engine.clone());
    disk.set_hook(|operation| match operation {
        Operation::Incoming(IncomingStep::Ingest) => Err(EngineError::Closed),
        _ => Ok(()),
    });
    let multi = open_store(StoreId(1), disk.clone(), TestRuntime::new());
    let (replica, snapshot) = (multi.replica(RANGE).unwrap(), staged(&multi).await);
    let log = replica.open_log().unwrap();
    assert!(multi.node.applier.install(&replica, log, applied(90), snapshot).await.is_err());
    assert!(multi.node.context.installations.is_stalled(RANGE));
    assert_eq!(resume(&*disk).unwrap().damaged.len(), 1);
    assert!(start(&*engine, &engine, &old_rows()));
}

/// A store under write `pressure`, and an installation there for a replica with this `role`.
async fn pressed(pressure: f64, role: ReplicaRole) -> (Arc<HookedEngine>, MultiRaft, Installation) {
    let disk = HookedEngine::new(store(&Vec::new()));
    let multi = open_store(StoreId(1), disk.clone(), TestRuntime::new());
    let RangeSnapshot { mut descriptor, data, .. } = staged(&multi).await;
    let SnapshotData::Staged(staging) = data else { panic!("it is staged") };
    descriptor.replicas[0].role = role;
    let record = ReplicaRecord { id: ReplicaId(71), initialised: true, descriptor };
    let source = Source::Files(staging.take().unwrap());
    disk.set_write_pressure(pressure);
    (disk, multi, Installation { source, record, applied: applied(90) })
}

#[tokio::test(start_paused = true)]
async fn a_learner_never_raises_the_write_pressure_to_full_and_a_voter_only_after_a_wait() {
    // How many periods of patience pass, or `None` if the installation goes on waiting.
    for (role, pressure, expected) in [
        (ReplicaRole::Voter, 0.5, Some(0)),
        (ReplicaRole::Voter, 0.75, Some(1)),
        (ReplicaRole::Learner, 0.4, Some(0)),
        (ReplicaRole::Learner, 0.5, Some(1)),
        (ReplicaRole::Learner, 0.75, None),
    ] {
        let (_disk, multi, installation) = pressed(pressure, role).await;
        let (context, runtime) = (&multi.node.context, &multi.node.context.runtime);
        let begun = runtime.now();
        let ended = runtime.timeout(3 * PATIENCE, installation.put_in_place(context)).await;
        let periods = (runtime.now() - begun).as_secs() / PATIENCE.as_secs();
        let waited = ended.ok().map(|result| result.map(|()| periods).unwrap());
        assert_eq!(waited, expected, "{role:?} at {pressure}");
    }
}

#[tokio::test(start_paused = true)]
async fn installations_that_have_waited_do_not_all_ingest_at_once() {
    let (disk, multi, installation) = pressed(1.0, ReplicaRole::Voter).await;
    let (context, ingested) = (&multi.node.context, Arc::new(AtomicUsize::new(0)));
    let (weak, count) = (Arc::downgrade(&disk), ingested.clone());
    disk.set_hook(move |operation| {
        if matches!(operation, Operation::Incoming(IncomingStep::Ingest)) {
            count.fetch_add(1, Ordering::Relaxed);
            weak.upgrade().unwrap().set_write_pressure(1.0);
        }
        Ok(())
    });
    let all = (0..3).map(|_| installation.put_in_place(context));
    let mut all = pin!(futures::future::join_all(all));
    for expected in 0..3 {
        assert!(context.runtime.timeout(PATIENCE, &mut all).await.is_err());
        assert_eq!(ingested.load(Ordering::Relaxed), expected, "each adds enough files");
        disk.set_write_pressure(0.0);
    }
}
