//! Frees the blocks of files that RocksDB has deleted, gradually.
//!
//! A disk mounted with `discard` stalls while it trims: deleting a 32 MiB file delays the log's fsync by about 25 ms. A
//! file keeps its blocks while it is open, so this module holds the newest files open and truncates them in steps once
//! they are unlinked. RocksDB's `SstFileManager` does the same, but its C API allows no step below 64 MiB.
//!
//! Invariant: a file is truncated only when it has no links and the unlink is durable. On any error the file is just
//! closed, which frees it at once.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, SystemTime};

/// Bytes freed per step, and the pause after each step: at most 200 MiB/s.
const STEP_BYTES: u64 = 2 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// Interval between directory scans while there is nothing to free.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Truncation steps between directory scans otherwise.
const STEPS_PER_SCAN: usize = 50;
/// Maximum files held open. The newest are held, because they are deleted soonest.
const HELD_MAX: usize = 256;
/// Maximum bytes waiting to be freed. Any excess is freed at once.
const WAITING_BYTES_MAX: u64 = 1 << 30;
/// Below this much free space, no files are held.
const AVAILABLE_BYTES_MIN: u64 = 4 << 30;

/// Runs the reclaim thread until dropped.
pub(crate) struct Reclaimer {
    _alive: SyncSender<()>,
}

impl Reclaimer {
    /// Starts a thread that reclaims the files of the database in `dir`.
    pub(crate) fn start(dir: PathBuf) -> Self {
        let (alive, ended) = mpsc::sync_channel(0);
        let wait = move |pause| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
        let thread = std::thread::Builder::new().name("reclaim".to_owned());
        if let Err(error) = thread.spawn(move || Files::new(dir).run(wait)) {
            tracing::warn!(%error, "cannot start the reclaim thread: deleted files are freed at once");
        }
        Self { _alive: alive }
    }
}

struct Files {
    dir: PathBuf,
    /// By file number, which is unique among RocksDB's tables, blob files and logs.
    held: BTreeMap<u64, File>,
    /// Unlinked files, with their remaining sizes.
    waiting: VecDeque<(File, u64)>,
    /// When the directory had last changed before each of the last two scans.
    changed_at: [Option<SystemTime>; 2],
}

impl Files {
    fn new(dir: PathBuf) -> Self {
        Self { dir, held: BTreeMap::new(), waiting: VecDeque::new(), changed_at: [None; 2] }
    }

    /// `wait` sleeps, and returns whether the store is still open.
    fn run(mut self, wait: impl Fn(Duration) -> bool) {
        while wait(if self.waiting.is_empty() { SCAN_INTERVAL } else { Duration::ZERO }) {
            if !self.has_free_space() || (self.may_have_changed() && self.scan().is_err()) {
                self = Self::new(self.dir);
            }
            for _ in 0..STEPS_PER_SCAN {
                if !self.truncate_step() || !wait(STEP_PAUSE) {
                    break;
                }
            }
        }
    }

    /// Spares an idle store the listing of its files, which may be tens of thousands. The time of a directory is coarse,
    /// so one scan may miss a change that leaves it the same.
    fn may_have_changed(&mut self) -> bool {
        let now = fs::metadata(&self.dir).and_then(|dir| dir.modified()).ok();
        let is_unchanged = now.is_some() && self.changed_at == [now; 2];
        self.changed_at = [self.changed_at[1], now];
        !is_unchanged
    }

    fn has_free_space(&self) -> bool {
        let system = rustix::fs::statvfs(&self.dir);
        system.is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) >= AVAILABLE_BYTES_MIN)
    }

    /// The tables, blob files and logs in the directory, by number.
    fn list(&self) -> io::Result<BTreeMap<u64, PathBuf>> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Some((number, "sst" | "blob" | "log")) =
                entry.file_name().to_string_lossy().split_once('.')
                && let Ok(number) = number.parse()
            {
                files.insert(number, entry.path());
            }
        }
        Ok(files)
    }

    /// Queues the held files that were unlinked, and opens new ones.
    fn scan(&mut self) -> io::Result<()> {
        let named = self.list()?;
        let mut unlinked = Vec::new();
        for (_, file) in self.held.extract_if(.., |number, _| !named.contains_key(number)) {
            let state = file.metadata()?;
            if state.nlink() == 0 && state.len() > STEP_BYTES {
                unlinked.push((file, state.len()));
            }
        }
        // A file that was replaced by a copy may still have readers, so it is only closed.
        self.held.retain(|_, file| file.metadata().is_ok_and(|state| state.nlink() > 0));
        if !unlinked.is_empty() {
            File::open(&self.dir)?.sync_all()?;
            self.waiting.extend(unlinked);
        }
        while self.waiting.iter().map(|(_, bytes)| bytes).sum::<u64>() > WAITING_BYTES_MAX {
            self.waiting.pop_back();
        }
        for (number, path) in named.into_iter().rev().take(HELD_MAX) {
            // Skip file systems that do not report link counts.
            if !self.held.contains_key(&number)
                && let Ok(file) = File::options().write(true).open(path)
                && file.metadata()?.nlink() > 0
            {
                self.held.insert(number, file);
            }
        }
        while self.held.len() > HELD_MAX {
            self.held.pop_first();
        }
        Ok(())
    }

    /// Truncates the oldest waiting file by one step. False if there is none.
    fn truncate_step(&mut self) -> bool {
        let Some((file, bytes)) = self.waiting.front_mut() else { return false };
        *bytes = bytes.saturating_sub(STEP_BYTES);
        if *bytes == 0 || file.set_len(*bytes).is_err() {
            self.waiting.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn make(dir: &Path, name: &str, bytes: u64) -> File {
        let file = File::create(dir.join(name)).unwrap();
        file.set_len(bytes).unwrap();
        file
    }

    #[test]
    fn only_fully_unlinked_files_are_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let names = ["01.sst", "02.log", "03.sst", "04.sst", "05.log", "MANIFEST-06"];
        let made = names.map(|name| make(dir.path(), name, 3 * STEP_BYTES));
        let pieces = || made.each_ref().map(|file| file.metadata().unwrap().len() / STEP_BYTES);
        let mut files = Files::new(dir.path().to_owned());
        files.scan().unwrap();
        fs::hard_link(at("03.sst"), at("backup")).unwrap();
        fs::rename(at("04.sst"), at("elsewhere")).unwrap();
        for name in ["01.sst", "02.log", "03.sst", "MANIFEST-06"] {
            fs::remove_file(at(name)).unwrap();
        }
        files.scan().unwrap();
        assert!(files.truncate_step());
        assert_eq!(pieces(), [2, 3, 3, 3, 3, 3]);
        while files.truncate_step() {}
        assert_eq!(pieces(), [1, 1, 3, 3, 3, 3], "the last piece goes when the file is closed");
        assert!(files.held.keys().eq(&[5]));
    }

    #[test]
    fn a_directory_is_scanned_twice_after_a_change() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::new(dir.path().to_owned());
        for seconds in [1, 2] {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            File::open(dir.path()).unwrap().set_modified(time).unwrap();
            assert_eq!([(); 3].map(|()| files.may_have_changed()), [true, true, false]);
        }
    }

    #[test]
    fn held_files_and_waiting_bytes_are_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::new(dir.path().to_owned());
        for number in 0..=HELD_MAX {
            make(dir.path(), &format!("{number}.sst"), WAITING_BYTES_MAX / 4);
            files.scan().unwrap();
        }
        assert_eq!((files.held.len(), files.held.contains_key(&0)), (HELD_MAX, false));
        files.list().unwrap().values().for_each(|path| fs::remove_file(path).unwrap());
        files.scan().unwrap();
        assert_eq!((files.held.len(), files.waiting.len()), (0, 4));
    }
}
