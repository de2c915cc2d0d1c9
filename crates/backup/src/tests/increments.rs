//! Chains with increments, whose files the tests write themselves.

use std::collections::BTreeMap;

use cribwork_testkit::SplitMix64;

use super::*;
use crate::format::changes::{self, Version};
use crate::format::rows::Totals;
use crate::format::spans;

type State = BTreeMap<Bytes, Bytes>;

/// Appends backups of all keys to a repository.
struct Builder {
    repository: Repository,
    runtime: Arc<ManualRuntime>,
    last: Option<(Manifest, String)>,
}

impl Builder {
    fn new() -> Self {
        let (repository, runtime) = empty();
        Self { repository, runtime, last: None }
    }

    /// A manifest with one raw key, whose value is the backup's number.
    async fn begin(&self, timestamp: u64, has_raw: bool) -> Manifest {
        let number = self.last.as_ref().map_or(1, |(last, _)| last.number + 1);
        let run = names::run(timestamp, number as u32);
        let mut parts = Vec::new();
        if has_raw {
            parts.extend(KeyKind::RAW.map(|keyspace| Part {
                keyspace,
                span: KeyRange::all(),
                file: None,
            }));
            let rows = State::from([("raw".into(), number.to_string().into())]);
            parts[0].file = self.rows(names::data_file(&run, 0), &rows, &KeyRange::all()).await;
        }
        Manifest {
            format: 1,
            number,
            cluster_id: 1,
            timestamp,
            run,
            spans: vec![KeyRange::all()],
            settings: BTreeMap::new(),
            parts,
            cursor: Some(names::cursor(&names::run(1, 1))),
            increment: None,
            namespaces: Vec::new(),
        }
    }

    async fn rows(&self, name: String, state: &State, span: &KeyRange) -> Option<DataFile> {
        let mut writer = None;
        for (key, value) in state.iter().filter(|(key, _)| span.contains(key)) {
            let row = format::Row::new(key.clone(), value.clone());
            writer.get_or_insert_with(FileWriter::new).add(&row);
        }
        let (file, content) = writer?.finish(name);
        self.repository.write(&file.name, content).await.unwrap();
        Some(file)
    }

    async fn commit(&mut self, manifest: Manifest) {
        let sha256 = self.repository.commit(&manifest).await.unwrap();
        self.last = Some((manifest, sha256));
    }

    async fn full(&mut self, timestamp: u64, state: &State) {
        let mut manifest = self.begin(timestamp, true).await;
        let bounds = ["k2", "k5"].map(Bytes::from);
        for (span, index) in spans::divide(&KeyRange::all(), &bounds).into_iter().zip(1..) {
            let file = self.rows(names::data_file(&manifest.run, index), state, &span).await;
            manifest.parts.push(Part { keyspace: KeyKind::Txn, span, file });
        }
        self.commit(manifest).await;
    }

    async fn increment(&mut self, timestamp: u64, has_raw: bool, contents: &[&[Version]]) {
        let (manifest, mut files) = (self.begin(timestamp, has_raw).await, Vec::new());
        for (versions, index) in contents.iter().zip(1..) {
            let (file, content) =
                changes::encode(names::data_file(&manifest.run, index), versions.to_vec());
            self.repository.write(&file.name, content).await.unwrap();
            files.push(file);
        }
        let (last, previous_sha256) = self.last.take().unwrap();
        let (from, full) = (last.timestamp, last.full_number());
        let increment = Some(Increment { from, full, previous_sha256, has_raw, files });
        self.commit(Manifest { format: 2, increment, ..manifest }).await;
    }

    /// Appends a backup for each letter: `F` is a full one, and `i` an increment. Backup N ends after N hours.
    async fn of(kinds: &str) -> Self {
        let mut builder = Self::new();
        for (kind, number) in kinds.chars().zip(1..) {
            match kind {
                'F' => builder.full(hour(number).get(), &State::new()).await,
                _ => {
                    let put = version("k", hour(number).get(), Some("v"));
                    builder.increment(hour(number).get(), false, &[&[put]]).await;
                }
            }
        }
        builder
    }
}

fn hour(number: u64) -> Timestamp {
    Timestamp::new(number * HOUR_MS, 7)
}

fn version(key: &str, ts: u64, value: Option<&str>) -> Version {
    let bytes = |text: &str| Bytes::from(text.to_owned());
    Version {
        key: bytes(key),
        commit_ts: Timestamp(ts),
        value: value.map(bytes),
        deadline_ms: None,
    }
}

/// The transactional and the raw keys that a restore of `span` would write.
async fn state_at(
    repository: &Repository,
    point: RestorePoint,
    span: &KeyRange,
) -> Result<[State; 2], BackupError> {
    let selection = repository.select(point).await?;
    let merged = repository.merge(&selection, std::slice::from_ref(span)).await?;
    let (pieces, mut states) = (merged.pieces(), [State::new(), State::new()]);
    let txn = pieces.iter().filter(|piece| piece.part.keyspace == KeyKind::Txn);
    assert!(spans::tiles(std::slice::from_ref(span), txn.map(|piece| &piece.span)));
    for piece in &pieces {
        let rows = merged.rows(piece).await?;
        assert!(rows.is_sorted_by(|a, b| a.key < b.key));
        if let Some(digest) = merged.digest(piece).await? {
            assert_eq!(digest, Totals::of(&rows).digest);
        }
        let state = &mut states[usize::from(piece.part.keyspace != KeyKind::Txn)];
        state.extend(rows.into_iter().map(|row| (row.key, row.value)));
    }
    Ok(states)
}

fn at(ts: u64) -> RestorePoint {
    RestorePoint::Timestamp(Timestamp(ts))
}

/// Describes the state at `point`, as `txn keys | raw keys`.
pub(super) async fn text_at(
    repository: &Repository,
    point: RestorePoint,
) -> Result<String, BackupError> {
    let describe = |state: State| {
        let pairs = state
            .iter()
            .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
        pairs.collect::<Vec<_>>().join(" ")
    };
    Ok(state_at(repository, point, &KeyRange::all()).await?.map(describe).join(" | "))
}

/// Loads a chain of `testdata`, which every later build must read. Returns the names of its files too.
pub(super) async fn sample(format: u32) -> (Repository, Vec<String>) {
    let root = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join(format!("testdata/format-{format}"));
    let (repository, mut pending, mut names) = (empty().0, vec![root.clone()], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let name = path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned();
        repository.write(&name, std::fs::read(&path).unwrap().into()).await.unwrap();
        names.push(name);
    }
    (repository, names)
}

#[tokio::test]
async fn format_2_stays_readable() {
    let (repository, _) = sample(2).await;
    for (ts, expected) in [
        (100, "a=old b=old | raw=1"),
        (109, "a=old b=old | raw=1"),
        (110, "a=new | raw=1"),
        (119, "a=new c=1 | raw=1"),
        (120, "a= c=1 | raw=1"),
        (129, "a= | raw=1"),
        (130, "a= | raw=3"),
        (140, "a= | raw=3"),
    ] {
        assert_eq!(text_at(&repository, at(ts)).await.unwrap(), expected, "at {ts}");
    }
    for number in 1..=4 {
        let stored = content(&repository, &names::manifest(number)).await;
        assert_eq!(repository.manifest(number).await.unwrap().encode(), stored);
    }
}

#[tokio::test]
async fn a_changed_or_missing_file_of_any_increment_is_detected() {
    let (repository, names) = sample(2).await;
    for name in names.iter().filter(|name| !name.ends_with(".sha256")) {
        let original = content(&repository, name).await;
        let flipped = (0..original.len()).step_by(7).map(|index| {
            let mut changed = original.clone();
            changed[index] ^= 1;
            Some(changed)
        });
        for changed in flipped.chain([None]) {
            repository.delete(name).await.unwrap();
            if let Some(changed) = changed {
                repository.write(name, changed.into()).await.unwrap();
            }
            let error = verify_all(&repository).await.unwrap_err().to_string();
            assert!(error.starts_with(name), "{error}");
            // Only the raw keys of the full backup are not needed.
            let is_needed = name != "data/100-00000001/000000.crib";
            assert_eq!(
                text_at(&repository, RestorePoint::Latest).await.is_err(),
                is_needed,
                "{name}"
            );
        }
        replace(&repository, name, original).await;
    }
    assert_eq!(verify_all(&repository).await, Ok(()));
}

/// Random changes, some in several files, with sort buffers that need no pass, one, and several.
#[tokio::test]
async fn the_state_at_every_timestamp_equals_a_model() {
    let (mut random, directory) = (SplitMix64::new(1), tempfile::tempdir().unwrap());
    let mut below = |bound: u64| random.next_u64() % bound;
    let mut state: State =
        (0..30).map(|_| (format!("k{}", below(40)).into(), "base".into())).collect();
    let (mut builder, mut models) = (Builder::new(), vec![state.clone()]);
    builder.full(0, &state).await;
    for end in (10..=80).step_by(10) {
        let mut versions = Vec::new();
        for ts in end - 9..=end {
            let first = below(60);
            for key in (first..first + below(6)).map(|number| format!("k{number}")) {
                let change = version(&key, ts, (below(3) > 0).then_some(&*ts.to_string()));
                match &change.value {
                    Some(value) => state.insert(change.key.clone(), value.clone()),
                    None => state.remove(&change.key),
                };
                versions.insert(below(versions.len() as u64 + 1) as usize, change);
            }
            models.push(state.clone());
        }
        let third = versions.len() / 3;
        builder.increment(end, false, &[&versions[third..], &versions[..2 * third]]).await;
    }
    for sort_bytes in [1, 2000, 10_000, u64::MAX] {
        let scratch = Scratch { directory: Some(directory.path().to_owned()), sort_bytes };
        let repository = builder.repository.clone().with_scratch(scratch);
        for (model, ts) in models.iter().zip(0..) {
            for span in [KeyRange::all(), KeyRange::new("k15", "k44")] {
                let [found, _] = state_at(&repository, at(ts), &span).await.unwrap();
                let expected = model.iter().filter(|(key, _)| span.contains(key));
                assert!(found.iter().eq(expected), "{span} at {ts}, sorted in {sort_bytes} bytes");
            }
        }
    }
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn only_a_merge_needs_the_temporary_directory() {
    let scratch = Scratch { directory: Some("/no/such/directory".into()), ..Scratch::default() };
    let repository = Builder::of("Fi").await.repository.with_scratch(scratch);
    assert!(text_at(&repository, at(hour(1).get())).await.is_ok());
    let error = text_at(&repository, RestorePoint::Latest).await.unwrap_err().to_string();
    assert!(error.contains("cannot merge the increments in \"/no/such/directory\""), "{error}");
}

#[tokio::test]
async fn a_gap_is_listed_and_cannot_be_restored() {
    let mut builder = Builder::of("FiiFi").await;
    // A full backup at the end of an increment leaves no gap.
    builder.full(hour(5).get(), &State::new()).await;
    builder.increment(hour(6).get(), false, &[]).await;
    let (repository, mut gaps) = (builder.repository, Vec::new());
    let survey = repository
        .survey(Check::Content, |it| gaps.extend(it.gap.map(|gap| (it.manifest.number, gap))));
    let covered =
        [(1, 3), (4, 6)].map(|(first, last)| Interval { first: hour(first), last: hour(last) });
    assert_eq!(survey.await.unwrap(), Survey { covered: covered.into(), problems: Vec::new() });
    assert_eq!(gaps, [(4, Interval { first: hour(3).next(), last: hour(4).prev() })]);

    let select = async |point| {
        repository.select(point).await.map(|it| (it.full.number, it.backup.number, it.ts))
    };
    for (ts, full, backup) in [
        (hour(1).next(), 1, 2),
        (hour(3), 1, 3),
        (hour(4), 4, 4),
        (hour(5).prev(), 4, 5),
        (hour(5), 6, 6),
    ] {
        assert_eq!(select(RestorePoint::Timestamp(ts)).await, Ok((full, backup, ts)));
    }
    assert_eq!(select(RestorePoint::TimeMs(2 * HOUR_MS)).await, Ok((1, 2, hour(2))));
    let end_of_ms = Timestamp::new(2 * HOUR_MS + 2, 0).prev();
    assert_eq!(select(RestorePoint::TimeMs(2 * HOUR_MS + 1)).await, Ok((1, 3, end_of_ms)));
    for ts in [hour(1).prev(), hour(3).next(), hour(4).prev(), hour(6).next()] {
        let error = select(RestorePoint::Timestamp(ts)).await.unwrap_err().to_string();
        assert!(
            error.ends_with(&format!("it covers {}, and {}", covered[0], covered[1])),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_restore_resumes_with_its_increment_after_a_full_backup_of_the_same_time() {
    let mut builder = Builder::of("Fi").await;
    let run = builder.repository.manifest(2).await.unwrap().run;
    builder.full(hour(2).get(), &State::new()).await;
    let resumed = async |run: &str| {
        let (timestamp, run) = (hour(2).get(), run.to_owned());
        let unfinished = UnfinishedRestore { timestamp, spans: Vec::new(), run, owner: 0 };
        let newest = builder.repository.select(RestorePoint::Latest).await.unwrap();
        builder.repository.select_resumed(newest, &unfinished).await.unwrap().backup.number
    };
    assert_eq!((resumed(&run).await, resumed("another").await), (2, 3));
}

#[tokio::test]
async fn a_lost_increment_ends_the_covered_times() {
    let (repository, name) = (Builder::of("FiiiF").await.repository, names::manifest(3));
    repository.delete(&name).await.unwrap();
    repository.delete(&names::checksum(3)).await.unwrap();
    let mut restorable = Vec::new();
    let survey =
        repository.survey(Check::Presence, |it| restorable.push(it.is_restorable)).await.unwrap();
    assert_eq!(restorable, [true, true, false, true]);
    assert_eq!(survey.covered[0].last, hour(2));
    for ts in [hour(2).next(), hour(3), hour(4)] {
        let error = repository.select(RestorePoint::Timestamp(ts)).await.unwrap_err();
        assert_eq!(error, BackupError::Missing { name: name.clone() });
    }
    for ts in [hour(2), hour(5)] {
        assert!(repository.select(RestorePoint::Timestamp(ts)).await.is_ok());
    }
}

#[tokio::test]
async fn an_increment_of_another_chain_is_detected() {
    let (repository, mut other) = (Builder::of("Fii").await.repository, Builder::of("F").await);
    other.increment(hour(2).get(), false, &[]).await;
    for name in [names::manifest(2), names::checksum(2)] {
        replace(&repository, &name, content(&other.repository, &name).await).await;
    }
    let error = repository.select(RestorePoint::Latest).await.unwrap_err();
    assert!(error.to_string().contains("does not continue chain/0000000002.json"), "{error}");
    assert_eq!(verify_all(&repository).await, Err(error.clone()));
    assert_eq!(repository.prune(keep(1)).await, Err(error));
}

#[tokio::test]
async fn an_increment_with_a_valid_checksum_is_still_validated() {
    let error = async |change: fn(&mut Manifest, &mut Increment)| {
        let repository = Builder::of("Fi").await.repository;
        let mut manifest = repository.manifest(2).await.unwrap();
        let mut increment = manifest.increment.take().unwrap();
        change(&mut manifest, &mut increment);
        manifest.increment = Some(increment);
        replace(&repository, &names::manifest(2), manifest.encode()).await;
        repository.delete(&names::checksum(2)).await.unwrap();
        verify_all(&repository).await.unwrap_err().to_string()
    };
    assert!(error(|it, _| it.format = 1).await.contains("not those of format 1"));
    assert!(error(|it, _| it.cursor = Some("orders".to_owned())).await.contains("cursor"));
    assert!(error(|it, _| it.timestamp -= 1).await.contains("commit timestamps outside"));
    assert!(error(|_, it| it.from += 1).await.contains("does not begin where"));
    assert!(error(|_, it| it.from = u64::MAX).await.contains("impossible"));
    assert!(error(|_, it| it.full = 2).await.contains("impossible"));
    assert!(error(|_, it| it.has_raw = true).await.contains("do not cover"));
    assert!(error(|_, it| it.files[0].name = "../0.crib".to_owned()).await.contains("outside the"));
}

#[tokio::test]
async fn pruning_keeps_what_a_kept_increment_builds_on() {
    let older = |hours| PruneOptions {
        older_than: Some(Duration::from_millis(hours * HOUR_MS)),
        ..keep(0)
    };
    for (options, first_kept) in
        [(keep(1), 4), (keep(3), 4), (keep(4), 1), (older(3), 4), (older(4), 1), (older(0), 4)]
    {
        let Builder { repository, runtime, .. } = Builder::of("FiiFii").await;
        runtime.set_ms(7 * HOUR_MS);
        assert_eq!(
            repository.prune(options).await.unwrap().kept,
            Vec::from_iter(first_kept..=6),
            "{options:?}"
        );
        assert_eq!(repository.list(names::DATA).await.unwrap().len() as u64, 7 - first_kept);
        assert_eq!(verify_all(&repository).await, Ok(()));
    }
}

#[tokio::test]
async fn increments_without_their_full_backup_cover_nothing() {
    let without_first = async |kinds| {
        let repository = Builder::of(kinds).await.repository;
        repository.delete(&names::checksum(1)).await.unwrap();
        repository.delete(&names::manifest(1)).await.unwrap();
        repository
    };
    // That is what an interrupted prune leaves.
    let repository = without_first("FiiF").await;
    let survey = repository.survey(Check::Presence, |_| {}).await.unwrap();
    assert_eq!(
        (survey.covered, survey.problems),
        (vec![Interval { first: hour(4), last: hour(4) }], vec![])
    );
    assert_eq!(repository.prune(keep(1)).await.unwrap().deleted, [2, 3]);

    let missing = BackupError::Missing { name: names::manifest(1) };
    assert_eq!(verify_all(&without_first("Fii").await).await, Err(missing));
}

#[tokio::test]
async fn a_restore_stops_at_its_time_within_an_increment() {
    let mut builder = Builder::new();
    builder.full(100, &State::new()).await;
    let versions = [version("k", 110, Some("early")), version("k", 111, Some("late"))];
    builder.increment(120, false, &[&versions]).await;
    let state = text_at(&builder.repository, at(110)).await.unwrap();
    assert_eq!(state, "k=early | raw=1", "a restore included a version after its target time");
}
