//! Installations of staged rows that an older release left, with a power cut at every step.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use cribwork_engine::testing::HookedEngine;
use cribwork_engine::{DiskSpace, MemoryEngine};
use cribwork_fuzz::{Shape, target};
use cribwork_types::{KeyRange, ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use super::*;
use crate::context::disk_usage::DiskUsage;
use crate::format::fuzz;
use crate::format::keys::data_spans;
use crate::format::log_id::LogId;
use crate::format::records::Members;
use crate::options::SNAPSHOT_PIECE_BYTES;
use crate::snapshot::staged_rows::move_piece;
use crate::store::tests::open;

pub(crate) const RANGE: RangeId = RangeId(4);
const STAGED: u64 = 9;
/// The size of each row. Two rows make a piece.
const VALUE_BYTES: usize = SNAPSHOT_PIECE_BYTES * 2 / 3;
const ROWS: u64 = 5;

fn record() -> ReplicaRecord {
    let (id, store, role) = (ReplicaId(41), StoreId(1), ReplicaRole::Voter);
    let replicas = vec![ReplicaDescriptor { id, store, role }];
    let span = KeyRange::new("b", "y");
    let descriptor = RangeDescriptor { id: RANGE, span, replicas, ..RangeDescriptor::default() };
    ReplicaRecord { id, initialised: true, descriptor }
}

fn applied(index: u64) -> AppliedRecord {
    let members = Members::of(&record().descriptor).into();
    AppliedRecord { position: Some(LogId { term: 1, index }), members, ..Default::default() }
}

/// A replica with one old row, next to a row of its neighbour.
fn before() -> Arc<MemoryEngine> {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, "a neighbour's", "v");
    batch.put(Cf::Raw, "old", "v");
    put_record(&mut batch, &record());
    batch.put(Cf::State, keys::applied(RANGE), applied(3).encode());
    engine.write(&batch).unwrap();
    engine.sync().unwrap();
    engine
}

/// Rows come in, a write each, and then take the place of what was there.
fn install(engine: &MemoryEngine) {
    for number in 0..ROWS {
        let (mut row, mut body) = (WriteBatch::new(), BytesMut::new());
        row.put(Cf::Raw, format!("new {number}"), vec![b'v'; VALUE_BYTES]);
        row.encode_into(&mut body);
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, keys::staged(STAGED, number), body.freeze());
        engine.write(&batch).unwrap();
    }
    let source = Source::Rows(STAGED);
    let installation = Installation { source, record: record(), applied: applied(90) };
    let mut batch = WriteBatch::new();
    for (cf, span) in data_spans(&record().descriptor) {
        batch.delete_range(cf, span);
    }
    installation.begin(&mut batch, &record().descriptor);
    engine.write(&batch).unwrap();
    let mut left = Some(keys::staged_rows(STAGED));
    while let Some(span) = left {
        left = move_piece(engine, &span).unwrap();
    }
    let mut batch = WriteBatch::new();
    installation.end(&mut batch);
    engine.write(&batch).unwrap();
}

/// Keys of user data, and how far the range is applied.
fn held(engine: &MemoryEngine) -> (Vec<String>, Option<u64>) {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::Raw, &KeyRange::all());
    let (mut names, mut found) = (Vec::new(), cursor.seek_to_first().unwrap());
    while found {
        names.push(String::from_utf8(cursor.key().to_vec()).unwrap());
        found = cursor.next().unwrap();
    }
    let at = snapshot.get(Cf::State, &keys::applied(RANGE)).unwrap().unwrap();
    (names, AppliedRecord::decode(at).unwrap().position.map(|at| at.index))
}

fn is_clean(engine: &MemoryEngine) -> bool {
    let snapshot = engine.snapshot();
    let is_empty = |cf, span: KeyRange| !snapshot.cursor(cf, &span).seek_to_first().unwrap();
    is_empty(Cf::Raft, keys::all_staged()) && is_empty(Cf::State, keys::all_installations())
}

#[test]
fn a_start_finds_what_was_there_or_all_of_the_snapshot() {
    let old = (vec!["a neighbour's".to_owned(), "old".to_owned()], Some(3));
    let rows = (0..ROWS).map(|number| format!("new {number}"));
    let new = (std::iter::once("a neighbour's".to_owned()).chain(rows).collect(), Some(90));
    // The rows, two batches around the pieces, and a few more that change nothing.
    for kept in 0..ROWS as usize + 8 {
        let engine = before();
        install(&engine);
        let engine = engine.crash_keeping(kept);
        resume(&*engine).unwrap();
        let expected = if kept > ROWS as usize { &new } else { &old };
        assert_eq!(held(&engine), *expected, "with {kept} batches");
        assert!(is_clean(&engine), "with {kept} batches");
        let stored = engine.get(Cf::State, &keys::replica(RANGE)).unwrap().unwrap();
        assert_eq!(ReplicaRecord::decode(stored).unwrap(), record(), "with {kept} batches");
    }
}

/// The power fails again while the next start resumes the installation.
#[test]
fn a_crash_while_resuming_an_installation_is_recovered() {
    for kept in 0..6 {
        let engine = before();
        install(&engine);
        let engine = engine.crash_keeping(ROWS as usize + 1);
        resume(&*engine).unwrap();
        let engine = engine.crash_keeping(kept);
        resume(&*engine).unwrap();
        assert_eq!(
            held(&engine).0.len() as u64,
            ROWS + 1,
            "a resumed installation lost rows, with {kept} batches"
        );
        assert!(is_clean(&engine), "with {kept} batches");
    }
}

/// A store that died in the middle of an installation.
fn interrupted() -> Arc<MemoryEngine> {
    let engine = before();
    install(&engine);
    engine.crash_keeping(ROWS as usize + 1)
}

/// The same, and a row is damaged.
pub(crate) fn damaged() -> Arc<MemoryEngine> {
    let engine = interrupted();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, keys::staged(STAGED, 3), "");
    // Rows of snapshots whose installation had not begun.
    for other in [STAGED - 1, STAGED + 1] {
        batch.put(Cf::Raft, keys::staged(other, 0), "");
    }
    engine.write(&batch).unwrap();
    engine
}

#[test]
fn only_the_pieces_of_a_damaged_installation_are_kept() {
    let engine = damaged();
    for _ in 0..2 {
        let damaged = resume(&*engine).unwrap().damaged;
        assert_eq!(damaged.iter().map(Installation::range).collect::<Vec<_>>(), [RANGE]);
        let is_there =
            |id, number| engine.get(Cf::Raft, &keys::staged(id, number)).unwrap().is_some();
        assert!(is_there(STAGED, 3) && is_there(STAGED, 4));
        assert!(!is_there(STAGED - 1, 0) && !is_there(STAGED + 1, 0));
        assert!(engine.get(Cf::State, &keys::installation(RANGE)).unwrap().is_some());
    }
}

/// A disk of 100 GiB with `available_bytes` free.
fn space(available_bytes: u64) -> DiskSpace {
    DiskSpace { capacity_bytes: 100 << 30, available_bytes }
}

/// Yields more often than an installation needs to finish.
async fn run_pending_tasks() {
    for _ in 0..1000 {
        tokio::task::yield_now().await;
    }
}

/// Other writers have filled the disk since the installation began. Continuing would stop the node, at every start.
#[tokio::test]
async fn an_installation_continues_only_with_disk_space() {
    let engine = interrupted();
    let disk = HookedEngine::new(engine.clone());
    disk.set_disk_space(space(1 << 20));
    let multi = open(disk.clone(), StoreId(1));
    let replica = multi.replica(RANGE).unwrap();
    let waiting = || multi.node.context.metrics.installations_waiting.get();
    run_pending_tasks().await;
    assert_eq!((waiting(), held(&engine).0.len()), (1, 1), "only the neighbour's");
    assert!(replica.instance().await.is_err(), "out of service");

    // There is space now, but another writer takes it first.
    disk.set_disk_space(space(1 << 30));
    multi.set_disk_usage(DiskUsage::Spent);
    run_pending_tasks().await;
    assert_eq!((waiting(), held(&engine).0.len()), (1, 1));

    multi.set_disk_usage(DiskUsage::Reserve);
    run_pending_tasks().await;
    assert_eq!((waiting(), held(&engine).0.len() as u64), (0, ROWS + 1));
    assert!(is_clean(&engine) && replica.is_initialised());
    assert_eq!(replica.applied_index(), 90);
    assert!(!multi.node.context.installations.contains(RANGE));
}

#[test]
fn installations() {
    let files = Files { set: 7, counts: vec![(Cf::Write, 1), (Cf::Raw, 9)] };
    let seeds = [Source::Rows(7), Source::Files(files)].map(|source| {
        let installation = Installation { source, record: record(), applied: applied(2) };
        assert_eq!(Installation::decode(installation.encode()).unwrap(), installation);
        installation.encode()
    });
    target("installations").seeds(seeds).repair(fuzz::seal).run(|bytes| {
        let decoded = Installation::decode(Bytes::copy_from_slice(bytes));
        if let Ok(installation) = &decoded {
            assert_eq!(installation.encode(), bytes, "an installation has one encoding");
        }
        Shape::decoded(&decoded, |it| it.record.descriptor.replicas.len())
    });
}
