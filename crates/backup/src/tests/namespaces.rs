//! Backups and restores of etcd namespaces, against a model of the cluster's service.

use std::collections::BTreeMap;

use cribwork_client::proto::namespaces::{Account, Accounts, Pair};
use cribwork_testkit::SplitMix64;

use super::fake_namespaces::Fake;
use super::*;
use crate::cluster::target::{Target, delete};
use crate::create::holds::{Holds, move_chain_holds};
use crate::create::namespaces::{Leases, NamespaceCopier, have_changed};
use crate::create::run::Run;
use crate::rate_limit::RateLimit;
use crate::restore::namespaces::NamespaceRestore;

const CURSOR: &str = "backup/1-00000001";

/// A chain whose backups have nothing but the namespaces of `source`.
struct Chain {
    repository: Repository,
    source: Fake,
    last: Option<(Manifest, String)>,
}

impl Chain {
    fn new() -> Self {
        let repository = empty().0.with_scratch(Scratch { directory: None, sort_bytes: 2000 });
        Self { repository, source: Fake::default(), last: None }
    }

    fn put(&self, name: &str, key: &str, value: &str) {
        self.source.0.lock().write(name, &[(key, Some((value, 0)))]);
    }

    fn before(&self) -> &[NamespaceBackup] {
        self.last.as_ref().map(|(last, _)| &last.namespaces[..]).unwrap_or_default()
    }

    /// The next manifest: a full backup at first, and then an increment.
    async fn prepare(&self, leases: Leases) -> Result<Manifest, BackupError> {
        self.source.0.lock().now_ms += 5;
        let ts = Timestamp::new(self.source.0.lock().now_ms, 0);
        let run = Run::new(&self.repository, ts);
        let holds = Holds::new(&self.source, &run);
        let rate_limit = RateLimit::new(self.repository.runtime.clone(), None);
        let copier = NamespaceCopier { holds: &holds, rate_limit: &rate_limit, file_bytes: 200 };
        let namespaces = holds
            .during(copier.back_up(
                cluster::namespaces::readable(&self.source).await?,
                self.before(),
                leases,
            ))
            .await?;
        let increment = self.last.as_ref().map(|(last, sha256)| Increment {
            from: last.timestamp,
            full: 1,
            previous_sha256: sha256.clone(),
            has_raw: false,
            files: Vec::new(),
        });
        let parts =
            KeyKind::ALL.map(|keyspace| Part { keyspace, span: KeyRange::all(), file: None });
        let mut manifest = Manifest {
            format: 0,
            number: self.last.as_ref().map_or(1, |(last, _)| last.number + 1),
            cluster_id: 1,
            timestamp: ts.get(),
            run: run.name.clone(),
            spans: vec![KeyRange::all()],
            settings: BTreeMap::new(),
            parts: if increment.is_none() { parts.into() } else { Vec::new() },
            cursor: None,
            increment,
            namespaces: Vec::new(),
        };
        manifest.set_namespaces(namespaces);
        Ok(manifest)
    }

    async fn back_up(&mut self, leases: Leases) -> Manifest {
        let manifest = self.prepare(leases).await.unwrap();
        self.last = Some((manifest.clone(), self.repository.commit(&manifest).await.unwrap()));
        move_chain_holds(&self.source, CURSOR, &manifest.namespaces, Duration::MAX).await;
        manifest
    }

    async fn has_changed(&self) -> bool {
        have_changed(&self.source, self.before()).await.unwrap()
    }

    async fn plan(
        &self,
        target: &Arc<Fake>,
        replace: bool,
    ) -> Result<NamespaceRestore, BackupError> {
        let selection = self.repository.select(RestorePoint::Latest).await?;
        NamespaceRestore::plan(&self.repository, target.clone(), &selection, None, replace).await
    }

    /// Restores the newest backup.
    async fn restore(
        &self,
        target: &Arc<Fake>,
        replace: bool,
    ) -> Result<Vec<Imported>, BackupError> {
        run(&self.repository, self.plan(target, replace).await?).await
    }

    fn pairs(&self, name: &str, revision: i64) -> Vec<Pair> {
        self.source.0.lock().space(name).pairs_at(revision)
    }
}

async fn restore(
    repository: &Repository,
    target: &Arc<Fake>,
    point: RestorePoint,
    only: Option<&NamespaceOptions>,
) -> Result<Vec<Imported>, BackupError> {
    let selection = repository.select(point).await?;
    run(
        repository,
        NamespaceRestore::plan(repository, target.clone(), &selection, only, false).await?,
    )
    .await
}

async fn run(
    repository: &Repository,
    restore: NamespaceRestore,
) -> Result<Vec<Imported>, BackupError> {
    let rate_limit = RateLimit::new(repository.runtime.clone(), None);
    restore.complete(repository, restore.begin().await?, &rate_limit).await
}

/// Restores into a new cluster, and returns the restored revision and the pairs of each namespace.
async fn restored(
    repository: &Repository,
    point: RestorePoint,
    only: Option<&NamespaceOptions>,
) -> Result<Vec<(i64, Vec<Pair>)>, BackupError> {
    let (target, selection) = (Arc::new(Fake::default()), repository.select(point).await?);
    let restore =
        NamespaceRestore::plan(repository, target.clone(), &selection, only, false).await?;
    let revisions = restore.targets().into_iter().map(|it| it.revision);
    let imported = run(repository, restore).await?;
    assert!(imported.iter().all(|it| it.compared && !it.resumed));
    let state = target.0.lock();
    assert!(state.spaces.values().all(|it| it.holds.is_empty()));
    Ok(revisions.zip(state.spaces.values().map(|it| it.pairs_at(i64::MAX))).collect())
}

fn at_revision(name: &str, revision: i64) -> NamespaceOptions {
    NamespaceOptions { name: name.to_owned(), revision: Some(revision), ..Default::default() }
}

#[tokio::test]
async fn every_revision_and_time_is_restored_although_clients_compact() {
    let (mut chain, mut random) = (Chain::new(), SplitMix64::new(1));
    chain.source.0.lock().space("a").leases.extend([(-7, 60), (8, 5)]);
    let (mut times, mut backups) = (Vec::new(), Vec::new());
    for _ in 0..4 {
        for _ in 0..12 {
            let keys = [(); 3].map(|()| format!("k{}", random.next_u64() % 25));
            // One revision may change a key twice.
            let writes =
                [(&*keys[0], Some(("x", -7))), (&*keys[1], Some(("", 0))), (&*keys[2], None)];
            let mut source = chain.source.0.lock();
            source.write("a", &writes);
            source.space("a").compact();
            times.push((source.now_ms, source.space("a").revision()));
        }
        backups.push(chain.back_up(Leases::Always).await);
    }
    assert_eq!(verify_all(&chain.repository).await, Ok(()));
    let ends: Vec<_> = backups.iter().map(|it| (it.format, it.namespaces[0].from)).collect();
    assert_eq!(ends, [(3, None), (3, Some(13)), (3, Some(25)), (3, Some(37))]);
    assert!(backups.iter().all(|it| it.namespaces[0].files.len() > 1 && it.txn_rows() == 0));
    let state = |revision| Ok(vec![(revision, chain.pairs("a", revision))]);
    for &(time_ms, revision) in &times[12..] {
        let at = |ms| restored(&chain.repository, RestorePoint::TimeMs(ms), None);
        assert_eq!(at(time_ms).await, state(revision));
        assert_eq!(at(time_ms - 1).await, state(revision - 1));
        let only = at_revision("a", revision);
        assert_eq!(
            restored(&chain.repository, RestorePoint::Latest, Some(&only)).await,
            state(revision)
        );
    }
    for only in [at_revision("a", 12), at_revision("a", 50), at_revision("b", 13)] {
        let outcome = restored(&chain.repository, RestorePoint::Latest, Some(&only)).await;
        assert!(matches!(outcome, Err(BackupError::NotCovered(_))), "{only:?}");
    }
    assert_eq!(chain.source.0.lock().space("a").holds, BTreeMap::from([(CURSOR.to_owned(), 49)]));
}

#[tokio::test]
async fn a_copy_stays_at_its_revision_while_clients_write_and_compact() {
    let mut chain = Chain::new();
    (0..10).for_each(|number| chain.put("a", &number.to_string(), "v"));
    chain.source.0.lock().compacts = true;
    chain.back_up(Leases::Always).await;
    assert!(chain.source.0.lock().space("a").revision() > 12);
    let found = restored(&chain.repository, RestorePoint::Latest, None).await;
    assert_eq!(found, Ok(vec![(11, chain.pairs("a", 11))]));
}

#[tokio::test]
async fn a_namespace_is_copied_when_it_is_new_or_its_history_is_lost() {
    let mut chain = Chain::new();
    chain.source.0.lock().space("unused");
    assert_eq!(chain.back_up(Leases::Always).await.format, 1);
    chain.put("a", "k", "1");
    chain.put("b", "k", "1");
    chain.source.0.lock().space("b").importing = "etcd/1/2".to_owned();
    let early = RestorePoint::TimeMs(chain.source.0.lock().now_ms);
    let kinds =
        |it: Manifest| it.namespaces.into_iter().map(|it| (it.name, it.from)).collect::<Vec<_>>();
    assert_eq!(kinds(chain.back_up(Leases::Always).await), [("a".to_owned(), None)]);
    assert_eq!(restored(&chain.repository, early, None).await, Ok(Vec::new()));

    chain.put("a", "k", "2");
    let in_gap = RestorePoint::TimeMs(chain.source.0.lock().now_ms);
    chain.put("a", "k", "3");
    chain.source.0.lock().space("a").holds.clear();
    chain.source.0.lock().space("a").compact();
    assert_eq!(kinds(chain.back_up(Leases::Always).await), [("a".to_owned(), None)]);
    let latest = restored(&chain.repository, RestorePoint::Latest, None).await;
    assert_eq!(latest, Ok(vec![(4, chain.pairs("a", 4))]));
    let error = restored(&chain.repository, in_gap, None).await.unwrap_err().to_string();
    assert!(error.contains("namespace a cannot be restored to this time"), "{error}");
    let older = restored(&chain.repository, RestorePoint::Latest, Some(&at_revision("a", 2))).await;
    assert_eq!(older, Ok(vec![(2, chain.pairs("a", 2))]));
}

#[tokio::test]
async fn a_history_with_a_missing_revision_is_neither_written_nor_read() {
    let mut chain = Chain::new();
    chain.put("a", "k", "0");
    chain.back_up(Leases::Always).await;
    (1..12).for_each(|number| chain.put("a", "k", &number.to_string()));
    let mut manifest = chain.prepare(Leases::Always).await.unwrap();
    manifest.namespaces[0].files.remove(1);
    chain.repository.commit(&manifest).await.unwrap();
    assert!(matches!(verify_all(&chain.repository).await, Err(BackupError::Damaged { .. })));
    let outcome = restored(&chain.repository, RestorePoint::Latest, None).await;
    assert!(matches!(outcome, Err(BackupError::Damaged { .. })));
    chain.source.0.lock().space("a").log.remove(5);
    assert!(matches!(chain.prepare(Leases::Always).await, Err(BackupError::Client(_))));
}

#[tokio::test]
async fn namespaces_must_continue_the_backup_before_and_need_their_format() {
    let error = async |change: fn(&mut Manifest)| {
        let mut chain = Chain::new();
        chain.put("a", "k", "0");
        chain.back_up(Leases::Always).await;
        chain.put("a", "k", "1");
        let mut manifest = chain.prepare(Leases::Always).await.unwrap();
        change(&mut manifest);
        chain.repository.commit(&manifest).await.unwrap();
        chain.repository.select(RestorePoint::Latest).await.unwrap_err().to_string()
    };
    assert!(error(|it| it.format = 2).await.contains("not those of format 2"));
    assert!(error(|it| it.namespaces[0].from = Some(1)).await.contains("does not begin"));
    assert!(error(|it| it.namespaces[0].imported.push('x')).await.contains("does not begin"));
    assert!(error(|it| it.namespaces[0].files.clear()).await.contains("impossible"));
    assert!(error(|it| it.namespaces[0].name.push('/')).await.contains("impossible"));
    assert!(error(|it| it.namespaces[0].files[0].name.push('/')).await.contains("outside"));
}

#[tokio::test]
async fn follow_notices_changes_and_reads_a_large_table_of_leases_rarely() {
    let mut chain = Chain::new();
    assert!(!chain.has_changed().await);
    chain.put("a", "k", "0");
    assert!(chain.has_changed().await);
    chain.back_up(Leases::IfChanged).await;
    assert!(!chain.has_changed().await);
    chain.source.0.lock().space("a").leases.insert(1, 60);
    assert!(chain.has_changed().await);
    assert!(chain.back_up(Leases::IfChanged).await.namespaces[0].leases.files.is_some());

    chain.source.0.lock().space("a").leases.extend((2..5000).map(|id| (id, id)));
    assert!(!chain.has_changed().await);
    chain.source.0.lock().write("a", &[("leased", Some(("v", 77)))]);
    let reads = chain.source.0.lock().lease_reads;
    chain.back_up(Leases::IfChanged).await;
    assert_eq!(chain.source.0.lock().lease_reads, reads);
    let target = Arc::new(Fake::default());
    restore(&chain.repository, &target, RestorePoint::Latest, None).await.unwrap();
    assert_eq!(target.0.lock().space("a").leases, BTreeMap::from([(1, 60), (77, 77)]));

    chain.source.0.lock().now_ms += HOUR_MS;
    assert!(chain.has_changed().await);
    chain.back_up(Leases::IfChanged).await;
    chain.source.0.lock().now_ms += HOUR_MS;
    assert!(!chain.has_changed().await);
    let target = Arc::new(Fake::default());
    restore(&chain.repository, &target, RestorePoint::Latest, None).await.unwrap();
    assert_eq!(target.0.lock().space("a").leases, chain.source.0.lock().space("a").leases);
}

#[tokio::test]
async fn an_interrupted_restore_sends_only_the_remaining_pairs() {
    let mut chain = Chain::new();
    (0..5).for_each(|number| chain.put("a", &number.to_string(), &"v".repeat(3 << 19)));
    chain.back_up(Leases::Always).await;
    let target = Arc::new(Fake::default());
    let run = || restore(&chain.repository, &target, RestorePoint::Latest, None);
    target.0.lock().loads_left = Some(2);
    assert!(matches!(run().await, Err(BackupError::Client(_))));
    target.0.lock().loads_left = None;
    for _ in 0..2 {
        let imported = run().await.unwrap().remove(0);
        assert!(imported.resumed && imported.compared && imported.keys == 5);
        assert_eq!(target.0.lock().loaded_pairs, 5);
    }
    assert!(target.0.lock().space("a").pairs_at(i64::MAX) == chain.pairs("a", 6));
    target.0.lock().write("a", &[("0", None)]);
    target.0.lock().space("a").compact();
    target.0.lock().is_restoring = true;
    assert!(!run().await.unwrap()[0].compared);
}

fn cluster_at(now_ms: u64) -> Arc<Fake> {
    let cluster = Arc::new(Fake::default());
    cluster.0.lock().now_ms = now_ms;
    cluster
}

#[tokio::test]
async fn every_restore_opens_above_the_revisions_of_earlier_ones() {
    const START_MS: u64 = 1_800_000_000_000;
    // An ordinary namespace, one that was just restored, and one that is ahead of the clock.
    for first in [0, START_MS as i64 * 1000, 1 << 52] {
        let mut chain = Chain::new();
        chain.source.0.lock().now_ms = START_MS;
        chain.source.0.lock().space("a").newest = first;
        let mut points = Vec::new();
        for _ in 0..2 {
            chain.put("a", "k", "v");
            points
                .push(RestorePoint::TimeMs(chain.back_up(Leases::Always).await.ts().physical_ms()));
        }
        chain.put("a", "k", "lost");
        let mut seen = chain.source.0.lock().space("a").revision();
        for (seconds, point) in (1..).zip([points[1], points[1], points[0], points[1]]) {
            let target = cluster_at(START_MS + 1000 * seconds);
            let opened =
                restore(&chain.repository, &target, point, None).await.unwrap()[0].revision;
            assert!(opened > seen + 1, "a revision went back: {opened} follows {seen}");
            assert!(opened < 1 << 53);
            // Half a million writes in a second.
            seen = opened + 500_000;
        }
    }
}

#[tokio::test]
async fn a_clock_that_is_behind_or_a_huge_revision_gives_no_low_revision() {
    let mut chain = Chain::new();
    chain.source.0.lock().now_ms = 9000;
    chain.source.0.lock().space("a").newest = 8_000_000;
    chain.put("a", "k", "v");
    chain.back_up(Leases::Always).await;
    let opened = chain.restore(&cluster_at(7000), false).await.unwrap()[0].revision;
    assert_eq!(opened, 8_000_001 + REVISION_JUMP);
    chain.source.0.lock().space("b").newest = 1 << 55;
    chain.back_up(Leases::Always).await;
    let target = cluster_at(10_000);
    assert!(matches!(chain.restore(&target, false).await, Err(BackupError::NotCovered(_))));
    assert!(target.0.lock().spaces.is_empty());
}

#[tokio::test]
async fn a_changed_namespace_is_restored_again_only_if_it_is_empty_or_replaced() {
    let (mut chain, target) = (Chain::new(), cluster_at(1000));
    chain.put("a", "k", "saved");
    chain.back_up(Leases::Always).await;
    let first = chain.restore(&target, false).await.unwrap()[0].revision;
    target.0.lock().now_ms += 1;
    assert_eq!(chain.restore(&target, false).await.unwrap()[0].revision, first);
    for (change, replace) in [(Some(("changed", 0)), true), (None, false)] {
        target.0.lock().write("a", &[("k", change)]);
        let seen = target.0.lock().space("a").revision();
        if replace {
            let outcome = chain.restore(&target, false).await;
            let is_refused = matches!(outcome, Err(BackupError::NamespaceUsed { .. }));
            assert!(is_refused, "a restore left a changed namespace as it was: {outcome:?}");
        }
        let planned = chain.plan(&target, replace).await.unwrap().targets();
        assert_eq!((planned[0].revision, planned[0].replaced_keys), (2, u64::from(replace)));
        assert_eq!(target.0.lock().space("a").revision(), seen);
        let imported = chain.restore(&target, replace).await.unwrap().remove(0);
        assert!(imported.revision > seen && imported.compared && !imported.resumed);
        assert_eq!(target.0.lock().space("a").pairs_at(i64::MAX), chain.pairs("a", 2));
    }
}

#[tokio::test]
async fn nothing_is_replaced_if_a_right_is_missing_or_a_file_is_damaged() {
    let (mut chain, target) = (Chain::new(), cluster_at(1000));
    for name in ["a", "b", "c"] {
        chain.put(name, "k", "saved");
    }
    let file = chain.back_up(Leases::Always).await.namespaces[2].files[0].name.clone();
    for name in ["a", "b"] {
        target.0.lock().write(name, &[("own", Some(("", 0)))]);
    }
    let is_refused = async || {
        let outcome = chain.restore(&target, true).await;
        outcome.is_err() && target.0.lock().space("a").pairs_at(i64::MAX).len() == 1
    };
    for name in ["b", "c"] {
        target.0.lock().read_only = name;
        assert!(is_refused().await, "{name}");
    }
    target.0.lock().read_only = "";
    let mut damaged = content(&chain.repository, &file).await;
    damaged[9] ^= 1;
    replace(&chain.repository, &file, damaged).await;
    assert!(is_refused().await);
    assert!(target.0.lock().spaces.values().all(|it| it.importing.is_empty()));
}

#[tokio::test]
async fn a_chain_does_not_bring_back_a_deleted_namespace() {
    let mut chain = Chain::new();
    chain.put("a", "old", "v");
    chain.back_up(Leases::Always).await;
    let (_, deleted) = delete(&chain.source, "a").await.unwrap().unwrap();
    assert_eq!(delete(&chain.source, "a").await, Ok(None));
    assert_eq!(delete(&chain.source, "typo").await, Ok(None));
    assert!(chain.has_changed().await);
    assert_eq!(chain.back_up(Leases::Always).await.namespaces[0].from, None);
    let latest = restored(&chain.repository, RestorePoint::Latest, None).await;
    assert_eq!(latest, Ok(vec![(deleted.revision, Vec::new())]));
    chain.put("a", "new", "v");
    assert_eq!(chain.back_up(Leases::Always).await.namespaces[0].from, Some(deleted.revision));
    let latest = restored(&chain.repository, RestorePoint::Latest, None).await.unwrap();
    assert_eq!(latest[0].1.iter().map(|it| &it.key).collect::<Vec<_>>(), ["new"]);
}

#[tokio::test]
async fn a_used_target_stops_the_restore_before_any_write() {
    let mut chain = Chain::new();
    chain.put("a", "k", "1");
    chain.put("b", "k", "2");
    chain.back_up(Leases::Always).await;
    let target = Arc::new(Fake::default());
    target.0.lock().write("b", &[("other", Some(("", 0)))]);
    let outcome = restore(&chain.repository, &target, RestorePoint::Latest, None).await;
    assert!(matches!(outcome, Err(BackupError::NamespaceUsed { name, .. }) if name == "b"));
    assert!(!target.0.lock().spaces.contains_key("a"));
    let renamed = NamespaceOptions { target: Some("c".to_owned()), ..at_revision("b", 2) };
    restore(&chain.repository, &target, RestorePoint::Latest, Some(&renamed)).await.unwrap();
    assert_eq!(target.0.lock().space("c").pairs_at(i64::MAX), chain.pairs("b", 2));
}

#[tokio::test]
async fn the_comparison_covers_values_revisions_versions_and_leases() {
    let mut chain = Chain::new();
    chain.put("a", "k", "1");
    chain.back_up(Leases::Always).await;
    let tampers: [fn(&mut Pair); 5] = [
        |it| it.value.clear(),
        |it| it.create_revision += 1,
        |it| it.mod_revision += 1,
        |it| it.version += 1,
        |it| it.lease += 1,
    ];
    for tamper in tampers {
        let target = Arc::new(Fake::default());
        target.0.lock().tamper = Some(tamper);
        let outcome = restore(&chain.repository, &target, RestorePoint::Latest, None).await;
        assert!(matches!(outcome, Err(BackupError::NamespaceMismatch { .. })), "{outcome:?}");
    }
}

#[tokio::test]
async fn an_import_names_a_key_that_is_too_long() {
    let target = Target::choose(&[], "a", "id".to_owned(), false, false).unwrap();
    let mut import = NamespaceImport::start(Arc::new(Fake::default()), &target).await.unwrap();
    let pair = |bytes: usize| Pair {
        key: format!("\n{}", "k".repeat(bytes - 1)).into(),
        ..Pair::default()
    };
    import.add_pair(pair(8128)).await.unwrap();
    let error = import.add_pair(pair(8129)).await.unwrap_err().to_string();
    assert!(error.starts_with("the key \"\\nkkk") && error.contains("has 8129 bytes"), "{error}");
}

/// Every later build must read `testdata/format-3`.
#[tokio::test]
async fn format_3_stays_readable_and_each_of_its_files_is_checked() {
    let (repository, _) = empty();
    let root =
        Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("testdata/format-3");
    let data = [("26214400-00000001", 0), ("26214400-00000001", 1), ("52428800-00000002", 0)];
    let data = data.map(|(run, index)| names::data_file(run, index));
    for name in [names::manifest(1), names::manifest(2)].iter().chain(&data) {
        repository.write(name, std::fs::read(root.join(name)).unwrap().into()).await.unwrap();
    }
    let encoded = repository.manifest(2).await.unwrap().encode();
    assert_eq!(encoded, content(&repository, &names::manifest(2)).await);
    let a = Pair {
        key: "a".into(),
        value: "old".into(),
        create_revision: 2,
        mod_revision: 3,
        version: 2,
        lease: -9,
        lease_ttl: 60,
    };
    let b = Pair {
        key: "b".into(),
        create_revision: 4,
        mod_revision: 4,
        version: 1,
        ..Pair::default()
    };
    let at = |ms| restored(&repository, RestorePoint::TimeMs(ms), None);
    assert_eq!(at(149).await, Ok(vec![(3, vec![a.clone()])]));
    assert_eq!(at(150).await, Ok(vec![(4, vec![a, b.clone()])]));
    assert_eq!(at(200).await, Ok(vec![(5, vec![b])]));
    for name in &data {
        let mut changed = content(&repository, name).await;
        changed[9] ^= 1;
        replace(&repository, name, changed.clone()).await;
        assert!(verify_all(&repository).await.unwrap_err().to_string().starts_with(name.as_str()));
        assert!(at(200).await.unwrap_err().is_defect());
        changed[9] ^= 1;
        replace(&repository, name, changed).await;
    }
    assert_eq!(repository.prune(keep(1)).await.unwrap().files, 0);
    assert_eq!(verify_all(&repository).await, Ok(()));
}

#[tokio::test]
async fn a_restored_namespace_has_the_newest_users_that_protect_it() {
    let (mut chain, mut base, mut first) = (Chain::new(), None, None);
    chain.put("a", "k", "v");
    for (version, user, enabled) in
        [(1, "former", true), (2, "current", true), (2, "current", true), (3, "idle", false)]
    {
        let users = vec![Account { name: user.into(), ..Account::default() }];
        chain.source.0.lock().space("a").accounts =
            Accounts { version, own: true, enabled, users, ..Accounts::default() };
        let mut manifest = chain.prepare(Leases::Always).await.unwrap();
        let mut details = Details::default();
        create::users::add(&chain.source, &manifest, base.as_ref(), &mut details).await.unwrap();
        assert_eq!(details.etcd_users[0].accounts().is_none(), manifest.number == 3);
        details.complete(&mut manifest, &chain.repository.keys);
        let sha256 = chain.repository.commit_with(&manifest, &details, &[]).await.unwrap();
        base = Some(chain::Link::new(&manifest, &details, sha256.clone()));
        first.get_or_insert(manifest.ts());
        chain.last = Some((manifest, sha256));
    }
    let target = Arc::new(Fake::default());
    restore(&chain.repository, &target, RestorePoint::Timestamp(first.unwrap()), None)
        .await
        .unwrap();
    let accounts = target.0.lock().space("a").accounts.clone();
    assert!(accounts.enabled, "a restored namespace is open to all");
    assert_eq!(accounts.users[0].name, "current");

    target.0.lock().is_too_old_for_users = true;
    let refusal = chain.plan(&target, true).await.err().map(|it| it.to_string());
    assert!(refusal.is_some_and(|it| it.contains("cannot store")), "the target would be emptied");
}
