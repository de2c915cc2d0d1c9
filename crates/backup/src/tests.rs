//! Tests of a repository in memory. Those that need a cluster start a `node`.

mod deadlines;
mod encryption;
mod fake_namespaces;
mod feeds;
mod forks;
mod increments;
mod interruptions;
mod keyspaces;
mod large;
mod namespaces;
mod node;
mod records;
mod resumption;
mod slow_link;

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_testkit::ManualRuntime;
use cribwork_types::{KeyRange, Timestamp};

use crate::format::names;
use crate::format::rows::FileWriter;
use crate::*;

const HOUR_MS: u64 = 3_600_000;
/// The files of `testdata/format-1`, which every later build must read.
const FORMAT_1: [&str; 4] = [
    "chain/0000000001.json",
    "chain/0000000001.sha256",
    "data/262144000-00000001/000000.crib",
    "data/262144000-00000001/000001.crib",
];

impl Repository {
    /// Writes a manifest without details.
    async fn commit(&self, manifest: &Manifest) -> Result<String, BackupError> {
        self.commit_with(manifest, &Details::default(), &[]).await
    }
}

fn empty() -> (Repository, Arc<ManualRuntime>) {
    let runtime = ManualRuntime::inert();
    (Repository::new(Arc::new(MemoryStorage::new(runtime.clone())), runtime.clone()), runtime)
}

async fn format_1() -> Repository {
    let (repository, _) = empty();
    let root =
        Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("testdata/format-1");
    for name in FORMAT_1 {
        repository.write(name, std::fs::read(root.join(name)).unwrap().into()).await.unwrap();
    }
    repository
}

async fn content(repository: &Repository, name: &str) -> Vec<u8> {
    repository.storage.read(name, u64::MAX).await.unwrap().into()
}

async fn replace(repository: &Repository, name: &str, content: Vec<u8>) {
    repository.delete(name).await.unwrap();
    repository.write(name, content.into()).await.unwrap();
}

async fn verify_all(repository: &Repository) -> Result<(), BackupError> {
    repository.survey(Check::Content, |_| {}).await?.problems.into_iter().next().map_or(Ok(()), Err)
}

/// Writes the data of a backup with one key, taken `number` hours after the epoch.
async fn uncommitted(repository: &Repository, number: u64) -> Manifest {
    let timestamp = Timestamp::new(number * HOUR_MS, 7).get();
    let (run, mut writer) = (names::run(timestamp, 0), FileWriter::new());
    writer.add(&format::Row::new("k".into(), number.to_string().into()));
    let (file, content) = writer.finish(names::data_file(&run, 0));
    repository.write(&file.name, content).await.unwrap();
    let mut parts =
        KeyKind::ALL.map(|keyspace| Part { keyspace, span: KeyRange::all(), file: None });
    parts[0].file = Some(file);
    let (spans, settings, parts) = (vec![KeyRange::all()], Default::default(), parts.into());
    Manifest {
        format: 1,
        number,
        cluster_id: 1,
        timestamp,
        run,
        spans,
        settings,
        parts,
        cursor: None,
        increment: None,
        namespaces: Vec::new(),
    }
}

async fn chain(length: u64) -> (Repository, Arc<ManualRuntime>) {
    let (repository, runtime) = empty();
    for number in 1..=length {
        repository.commit(&uncommitted(&repository, number).await).await.unwrap();
    }
    (repository, runtime)
}

fn keep(count: usize) -> PruneOptions {
    PruneOptions { keep: NonZeroUsize::new(count), ..PruneOptions::default() }
}

#[tokio::test]
async fn format_1_stays_readable() {
    let repository = format_1().await;
    let manifest = repository.select(RestorePoint::Latest).await.unwrap().backup;
    let mut rows = Vec::new();
    for part in &manifest.parts {
        let of_part = repository.rows(part).await.unwrap().into_iter();
        rows.extend(of_part.map(|row| (part.keyspace, row.key, row.value, row.expires_s)));
    }
    let expected = [
        (KeyKind::Txn, Bytes::from("\0"), Bytes::new(), None),
        (KeyKind::Txn, "a".into(), "long ".repeat(100).into(), None),
        (KeyKind::RawDefault, "a".into(), "raw".into(), None),
        (KeyKind::RawDefault, "b".into(), "expiring".into(), Some(2_000_000_000)),
    ];
    assert_eq!(rows, expected);
    assert_eq!(manifest.encode(), content(&repository, FORMAT_1[0]).await);
}

#[tokio::test]
async fn every_flipped_bit_and_every_truncation_is_detected() {
    let repository = format_1().await;
    // The manifest must not depend on its checksum file, which an interrupted backup lacks.
    for (name, without) in [(1, None), (2, None), (3, None), (0, Some(FORMAT_1[1]))] {
        let (name, original) = (FORMAT_1[name], content(&repository, FORMAT_1[name]).await);
        if let Some(without) = without {
            repository.delete(without).await.unwrap();
        }
        let flipped = (0..original.len() * 8).map(|bit| {
            let mut changed = original.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            changed
        });
        for changed in flipped.chain((0..original.len()).map(|end| original[..end].to_vec())) {
            replace(&repository, name, changed).await;
            let error = verify_all(&repository).await.unwrap_err().to_string();
            assert!(error.starts_with(name), "{error}");
        }
        replace(&repository, name, original).await;
        assert_eq!(verify_all(&repository).await, Ok(()));
    }
}

#[tokio::test]
async fn a_lost_manifest_is_not_taken_for_a_shorter_chain() {
    for number in 1..=3 {
        let (repository, name) = (chain(3).await.0, names::manifest(number));
        repository.delete(&name).await.unwrap();
        assert_eq!(verify_all(&repository).await, Err(BackupError::Missing { name }));
        assert_eq!(repository.select(RestorePoint::Latest).await.is_ok(), number < 3);
    }
    let (repository, name) = (chain(3).await.0, names::manifest(2));
    repository.delete(&name).await.unwrap();
    repository.delete(&names::checksum(2)).await.unwrap();
    assert_eq!(verify_all(&repository).await, Err(BackupError::Missing { name }));
}

#[tokio::test]
async fn a_manifest_with_a_valid_checksum_is_still_validated() {
    let error = async |change: &dyn Fn(&mut Manifest)| {
        let (repository, _) = empty();
        let mut manifest = uncommitted(&repository, 1).await;
        change(&mut manifest);
        repository.write(&names::manifest(1), manifest.encode().into()).await.unwrap();
        repository.manifest(1).await.unwrap_err().to_string()
    };
    assert!(error(&|it| it.format = 6).await.contains("format 6, which is newer"));
    assert!(error(&|it| it.format = 4).await.contains("not those of format 4"));
    assert!(error(&|it| it.number = 2).await.contains("manifest of backup 2"));
    assert!(error(&|it| it.parts.truncate(3)).await.contains("do not cover"));
    assert!(error(&|it| it.run = "../x".to_owned()).await.contains("run is invalid"));
    for name in
        ["/etc/passwd", "data/RUN/../../../0.crib", "data/1-00000000/0.crib", "data/RUN/0.crib#1"]
    {
        let rename = |it: &mut Manifest| {
            it.parts[0].file.as_mut().unwrap().name = name.replace("RUN", &it.run);
        };
        assert!(error(&rename).await.contains("outside the backup"), "{name}");
    }
}

#[tokio::test]
async fn of_two_writers_of_one_number_only_the_first_succeeds() {
    let (repository, _) = chain(1).await;
    let first = repository.manifest(1).await.unwrap();
    let second = Manifest { cluster_id: 2, ..first.clone() };
    assert_eq!(repository.commit(&second).await, Err(BackupError::Concurrent));
    assert_eq!(repository.commit(&first).await.map(drop), Ok(()), "a retry finds its own manifest");
}

#[tokio::test]
async fn a_restore_point_selects_exactly_one_backup() {
    let (repository, _) = chain(3).await;
    let find = async |point| repository.select(point).await.map(|it| it.backup.number);
    let second = Timestamp::new(2 * HOUR_MS, 7);
    assert_eq!(find(RestorePoint::Timestamp(second)).await, Ok(2));
    assert_eq!(find(RestorePoint::TimeMs(HOUR_MS)).await, Ok(1));
    let error = find(RestorePoint::Timestamp(second.next())).await.unwrap_err().to_string();
    assert!(error.contains("T02:00:00.000Z") && error.contains("T03:00:00.000Z"), "{error}");
    for ms in [0, u64::MAX] {
        assert!(matches!(find(RestorePoint::TimeMs(ms)).await, Err(BackupError::NotCovered(_))));
    }
    replace(&repository, &names::manifest(3), Vec::new()).await;
    assert_eq!(find(RestorePoint::Timestamp(second)).await, Ok(2), "despite a damaged newer one");
}

#[tokio::test]
async fn pruning_obeys_every_rule_and_keeps_the_newest() {
    let older = |hours| Some(Duration::from_millis(hours * HOUR_MS));
    for (options, kept) in [
        (PruneOptions::default(), &[1, 2, 3, 4][..]),
        (keep(2), &[3, 4]),
        (PruneOptions { older_than: older(3), ..keep(1) }, &[2, 3, 4]),
        (PruneOptions { older_than: older(0), ..keep(3) }, &[2, 3, 4]),
        (PruneOptions { older_than: older(0), ..keep(0) }, &[4]),
    ] {
        let (repository, runtime) = chain(4).await;
        runtime.set_ms(5 * HOUR_MS);
        let planned = repository.prune(PruneOptions { dry_run: true, ..options }).await;
        assert_eq!(repository.prune(options).await, planned);
        assert_eq!(repository.numbers().await.unwrap(), kept, "{options:?}");
        assert_eq!(repository.list(names::DATA).await.unwrap().len(), kept.len());
        assert_eq!(verify_all(&repository).await, Ok(()));
    }
}

#[tokio::test]
async fn pruning_spares_a_running_backup_and_foreign_files() {
    let (repository, runtime) = chain(1).await;
    let run = uncommitted(&repository, 2).await.run;
    repository.write("data/notes/todo.txt", Bytes::new()).await.unwrap();
    runtime.set_ms(30 * HOUR_MS);
    repository.write(&names::data_file(&run, 1), Bytes::new()).await.unwrap();
    assert_eq!(repository.prune(keep(1)).await.unwrap().files, 0);
    runtime.set_ms(55 * HOUR_MS);
    assert_eq!(repository.prune(keep(1)).await.unwrap().files, 2);
    assert_eq!(repository.list(names::DATA).await.unwrap().len(), 2);
    assert_eq!(verify_all(&repository).await, Ok(()));
}

#[tokio::test]
async fn pruning_deletes_nothing_that_is_old_by_only_one_clock() {
    const LATER_MS: u64 = 1000 * HOUR_MS;
    let options = PruneOptions { older_than: Some(Duration::from_secs(100 * 3600)), ..keep(0) };
    // The cluster's clock is behind, or that of the machine that prunes is ahead.
    for stored_ms in [LATER_MS, 4 * HOUR_MS] {
        let (writer, storage_clock) = empty();
        storage_clock.set_ms(stored_ms);
        for number in 1..=3 {
            writer.commit(&uncommitted(&writer, number).await).await.unwrap();
        }
        uncommitted(&writer, 4).await;
        let own_clock = ManualRuntime::inert();
        own_clock.set_ms(LATER_MS);
        let pruner = Repository::new(writer.storage.clone(), own_clock.clone());
        let (pruned, spared) = pruner.prune_chain(options).await.unwrap();
        assert_eq!((pruned.deleted, pruned.files), (vec![], 0), "a new backup was pruned");
        assert_eq!(spared.stored_recently, 2);
        assert_eq!(writer.list(names::DATA).await.unwrap().len(), 4);

        storage_clock.set_ms(2 * LATER_MS);
        own_clock.set_ms(2 * LATER_MS);
        let pruned = pruner.prune(options).await.unwrap();
        assert_eq!((pruned.deleted, pruned.files), (vec![1, 2], 3));
    }
}

#[tokio::test]
async fn pruning_deletes_nothing_without_a_chain() {
    let (repository, runtime) = empty();
    uncommitted(&repository, 1).await;
    runtime.set_ms(100 * HOUR_MS);
    assert_eq!(repository.prune(keep(7)).await, Err(BackupError::Empty));
    assert_eq!(repository.list(names::DATA).await.unwrap().len(), 1);
}

#[tokio::test]
async fn pruning_never_keeps_a_broken_backup_in_place_of_a_whole_one() {
    let (repository, _) = chain(2).await;
    let name = repository.manifest(2).await.unwrap().files().next().unwrap().name.clone();
    repository.delete(&name).await.unwrap();
    assert_eq!(repository.prune(keep(1)).await, Err(BackupError::Missing { name }));
    assert_eq!(repository.numbers().await.unwrap(), [1, 2]);
    repository.commit(&uncommitted(&repository, 3).await).await.unwrap();
    assert_eq!(repository.prune(keep(1)).await.unwrap().deleted, [1, 2]);
}
