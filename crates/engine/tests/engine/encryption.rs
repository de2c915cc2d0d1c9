//! Encrypted stores: what their files show, the changes of their keys, and their damage. `recovery` tests them too.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{
    EncryptionGoal, EncryptionStatus, Engine, EngineError, RocksEngine, StoppedStore,
    StoreIdentity, StoreKeys, check_master_keys, save_identity,
};
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, ClusterId, CodedError, FeatureLevel, KeyRange, StoreId};

use crate::recovery::flip;
use crate::support::{RocksDir, batch_of, encrypted_by, master, rows, view_rows};

const MARK: &str = "secret-mark";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A row whose value does not compress.
fn row(number: u8, bytes: usize) -> (Bytes, Bytes) {
    let mut state = u64::from(number);
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    });
    let value: Vec<u8> = MARK.bytes().chain(noise).take(bytes).collect();
    (format!("{MARK}/{number}").into(), value.into())
}

/// Rows for a table file, a blob file, an ingested file and the write-ahead log.
fn all_rows() -> Vec<(Bytes, Bytes)> {
    vec![row(1, 100), row(2, 3 << 20), row(3, 100), row(4, 100)]
}

fn fill(dir: &RocksDir, engine: &RocksEngine) {
    let rows = all_rows();
    let put = |at: usize| {
        batch_of(|batch| batch.put(Cf::Default, rows[at].0.clone(), rows[at].1.clone()))
    };
    engine.require_level(FeatureLevel::OWN).unwrap();
    engine.maintain_blob_files(false).unwrap();
    [0, 1].into_iter().for_each(|at| engine.write(&put(at)).unwrap());
    engine.compact(Cf::Default, &KeyRange::new(MARK, format!("{MARK}0"))).unwrap();
    assert_eq!(dir.files(".blob").len(), 1);
    let incoming = engine.incoming().unwrap();
    incoming.append(7, &put(2)).unwrap();
    incoming.finish(7).unwrap();
    let is_encrypted = engine.encryption().is_some();
    assert!(!is_encrypted || marked(dir).is_empty(), "a received file is plain");
    incoming.ingest(7, Cf::Default, 0..1).unwrap();
    incoming.remove(7).unwrap();
    engine.write(&put(3)).unwrap();
    engine.sync().unwrap();
}

fn filled(dir: RocksDir) -> RocksDir {
    fill(&dir, &dir.open());
    dir
}

fn contents(dir: &RocksDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = dir.files("").into_iter().chain([dir.path().join("FORMAT")]);
    paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

fn has_mark(content: &[u8]) -> bool {
    let hex: String = MARK.bytes().map(|byte| format!("{byte:02X}")).collect();
    let text = String::from_utf8_lossy(content);
    text.contains(MARK) || text.contains(&hex)
}

/// The kinds of the files that show the mark.
fn marked(dir: &RocksDir) -> Vec<String> {
    let kind = |path: PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.trim_matches(|c: char| !c.is_alphabetic()).to_owned()
    };
    let marked = contents(dir).into_iter().filter(|(_, content)| has_mark(content));
    let mut kinds: Vec<String> = marked.map(|(path, _)| kind(path)).collect();
    kinds.sort();
    kinds.dedup();
    kinds
}

fn status(engine: &RocksEngine) -> Option<EncryptionStatus> {
    engine.encryption()?.status()
}

/// Rewrites all outdated files. After each step, a killed process would have left a store with all rows.
fn finish_rewriting(dir: &RocksDir, engine: &RocksEngine) {
    wait_until_blocking("all files are rewritten", || {
        engine.encryption().unwrap().rewrite_one().unwrap();
        assert!(rows(engine, Cf::Default) == all_rows());
        let killed = dir.killed();
        fs::write(killed.path().join("db/REWRITE"), "half a copy").unwrap();
        assert!(rows(&*killed.open(), Cf::Default) == all_rows());
        status(engine).is_none_or(|it| !it.is_rewriting)
    });
}

fn refusal(dir: &RocksDir) -> EngineError {
    let before = contents(dir);
    let error = dir.try_open().err().expect("the store has opened");
    assert!(contents(dir) == before, "a refusal has changed a file: {error}");
    error
}

#[test]
fn no_file_of_an_encrypted_store_shows_a_row() {
    let dir = filled(RocksDir::encrypted());
    assert_eq!(marked(&dir), [""; 0]);
    let stopped = StoppedStore::open_with(dir.killed().path(), &[master('2'), master('1')]).err();
    assert_eq!(stopped, None);
    assert!(rows(&*dir.killed().open(), Cf::Default) == all_rows(), "a copy opens elsewhere");
    let format = fs::read_to_string(dir.path().join("FORMAT")).unwrap();
    assert_eq!(format, "cribwork store, format 1 at feature level 13, encrypted\n");
}

#[test]
fn a_store_is_encrypted_and_decrypted_while_it_serves() {
    let mut dir = filled(RocksDir::new());
    assert_eq!(marked(&dir), ["LOG", "MANIFEST", "blob", "log", "sst"]);
    dir.keys = encrypted_by("1");
    let engine = dir.open();
    assert!(status(&engine).unwrap().plain_bytes > 3 << 20);
    let earlier = engine.snapshot();
    finish_rewriting(&dir, &engine);
    assert_eq!((status(&engine).unwrap().plain_bytes, marked(&dir)), (0, vec![]));
    assert!(view_rows(&*earlier, Cf::Default).unwrap() == all_rows());
    #[cfg(target_os = "linux")]
    wait_until_blocking("no replaced file is open", || {
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let mut targets = open.flat_map(|entry| fs::read_link(entry.path()));
        targets.all(|target| !target.starts_with(dir.path()) || target.exists())
    });
    drop((engine, earlier));

    dir.keys.goal = EncryptionGoal::Plain;
    let engine = dir.open();
    assert_eq!(status(&engine).unwrap().data_key, None);
    finish_rewriting(&dir, &engine);
    drop(engine);
    dir.keys = StoreKeys::default();
    assert!(rows(&*dir.open(), Cf::Default) == all_rows());
    assert!(dir.files("KEYS").is_empty());
}

#[test]
fn a_retired_key_leaves_every_file_and_then_the_store() {
    let dir = RocksDir::encrypted();
    let engine = dir.open();
    fill(&dir, &engine);
    let (old, _) = status(&engine).unwrap().data_key.unwrap();
    engine.encryption().unwrap().retire_keys(5).unwrap();
    assert!(status(&engine).unwrap().retired_bytes > 3 << 20);
    finish_rewriting(&dir, &engine);
    let found = status(&engine).unwrap();
    assert_eq!((found.data_keys, found.retired_bytes, found.data_key.unwrap().1), (1, 0, 5));
    let id_of = |content: &[u8]| -> String {
        content.iter().skip(16).take(8).map(|it| format!("{it:02x}")).collect()
    };
    assert!(contents(&dir).values().all(|content| id_of(content) != old.to_string()));
}

#[test]
fn a_data_key_ages_across_restarts_and_stays_while_a_file_has_it() {
    let dir = filled(RocksDir::encrypted());
    let key_at = |now: Duration| {
        let engine = dir.open();
        engine.encryption().unwrap().rotate_if_due(now.as_millis() as u64, 7 * DAY).unwrap();
        assert!(!engine.encryption().unwrap().rewrite_one().unwrap());
        assert!(rows(&*engine, Cf::Default) == all_rows());
        status(&engine).unwrap().data_key.unwrap().0
    };
    let [first, second, third, fourth] = [0, 6, 7, 13].map(|days| key_at(days * DAY));
    assert!(first == second && second != third && third == fourth);
    assert_ne!(key_at(Duration::ZERO), fourth, "a clock that was wrong stops the rotation");
}

#[test]
fn a_key_stays_while_a_file_is_written_under_it() {
    let dir = RocksDir::encrypted();
    let engine = dir.open();
    let (encryption, incoming) = (engine.encryption().unwrap(), engine.incoming().unwrap());
    encryption.rotate_if_due(DAY.as_millis() as u64, DAY).unwrap();
    incoming.append(7, &batch_of(|batch| batch.put(Cf::Raw, "key", "value"))).unwrap();
    // As if its writer had not got to the header yet.
    let path = dir.path().join("db/incoming-7-raw-0");
    let hidden = dir.path().join("hidden");
    fs::rename(&path, &hidden).unwrap();
    encryption.rotate_if_due(2 * DAY.as_millis() as u64, DAY).unwrap();
    encryption.rewrite_one().unwrap();
    fs::rename(&hidden, &path).unwrap();
    incoming.finish(7).unwrap();
    incoming.ingest(7, Cf::Raw, 0..1).expect("the key of an unfinished file is gone");
}

#[test]
fn a_new_master_key_takes_one_open_and_a_wrong_one_changes_nothing() {
    let mut dir = filled(RocksDir::encrypted());
    let data_key = status(&dir.open()).unwrap().data_key;
    dir.keys = encrypted_by("21");
    let found = status(&dir.open()).unwrap();
    assert!(found.master_key == master('2').id() && found.data_key != data_key);
    for keys in [encrypted_by("1"), StoreKeys::default()] {
        dir.keys = keys;
        let error = refusal(&dir);
        assert_eq!(error.code(), "CW-ENGINE-ENCRYPTION", "a wrong key counts as damage");
        assert!(error.to_string().contains(&master('2').id().to_string()), "{error}");
        assert_eq!(check_master_keys(dir.path(), &dir.keys.masters), Err(error));
    }
    dir.keys = encrypted_by("2");
    assert!(rows(&*dir.open(), Cf::Default) == all_rows());
}

#[test]
fn a_member_is_encrypted_only_once_its_cluster_has_the_level() {
    let mut dir = RocksDir::new();
    let engine = dir.open();
    let identity = StoreIdentity { cluster: ClusterId(1), store: StoreId(1), boot_count: 1 };
    save_identity(&*engine, &identity).unwrap();
    engine.require_level(FeatureLevel::SAFEGUARDS).unwrap();
    drop(engine);
    dir.keys = encrypted_by("1");
    assert!(refusal(&dir).to_string().contains("feature level 13"));

    let mut fresh = RocksDir::new();
    drop(fresh.open());
    fresh.keys = encrypted_by("1");
    assert!(status(&fresh.open()).is_some());
}

#[test]
fn damage_to_a_header_or_to_the_keys_is_corruption() {
    let original = filled(RocksDir::encrypted());
    let is_refused = |dir: &RocksDir| {
        let read = dir.try_open().and_then(|engine| view_rows(&*engine.snapshot(), Cf::Default));
        matches!(read, Err(EngineError::Corruption { .. }))
    };
    let manifest = fs::read_to_string(original.path().join("db/CURRENT")).unwrap();
    for suffix in [".log", ".sst", ".blob", manifest.trim(), "KEYS"] {
        // The magic, the salt and the check.
        for at in [0, 6, 30, 63] {
            let dir = original.killed();
            flip(&dir.files(suffix).pop().unwrap(), at);
            assert!(is_refused(&dir), "byte {at} of {suffix}");
        }
    }
    let dir = original.killed();
    fs::remove_file(dir.path().join("db/KEYS")).unwrap();
    assert!(is_refused(&dir));
}

#[test]
fn a_log_without_its_whole_header_is_empty() {
    let original = filled(RocksDir::encrypted());
    let header = fs::read(original.files(".log").pop().unwrap()).unwrap();
    for torn in [&header[..0], &header[..10], &header[..63], &header[..64], &[0; 64]] {
        let dir = original.killed();
        fs::write(dir.path().join("db/000999.log"), torn).unwrap();
        assert!(rows(&*dir.open(), Cf::Default) == all_rows(), "{torn:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn scratch_space_is_encrypted_too() {
    RocksDir::each(|dir| {
        let mut scratch = dir.open().scratch().unwrap();
        [b"x", MARK.as_bytes()].into_iter().for_each(|part| scratch.append(part).unwrap());
        let mut read = [0; MARK.len()];
        scratch.read(1, &mut read).unwrap();
        assert_eq!(read, MARK.as_bytes());
        let open = fs::read_dir("/proc/self/fd").unwrap().flatten().map(|entry| entry.path());
        let name = dir.path().join("db/scratch-").display().to_string();
        let is_scratch = |fd: &PathBuf| {
            fs::read_link(fd).is_ok_and(|it| it.to_string_lossy().starts_with(&name))
        };
        let stored = fs::read(open.into_iter().find(is_scratch).unwrap()).unwrap();
        assert_eq!(has_mark(&stored), dir.keys.masters.is_empty());
    });
}
