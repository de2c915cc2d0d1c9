//! Flips one bit in a node's files. The node must detect the corruption and exit rather than serve the data. Once the
//! bit is restored, the node must run normally.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::cluster::stores::{self, CORRUPTION};
use crate::cluster::{Cluster, TERMINATE_LIMIT};
use crate::nemesis::health::Window;
use crate::nemesis::schedule::Fault;
use crate::nemesis::{Degraded, Target, unix_ms};

/// In a shorter write-ahead log, corruption in the middle could look like a torn tail.
const LOG_BYTES_MIN: u64 = 256 * 1024;
/// Time limit for the load to grow the log to that size.
const LOG_LIMIT: Duration = Duration::from_secs(20);
/// A smaller SST file may have more index than data.
const TABLE_BYTES_MIN: u64 = 4 * 1024;
/// Time limit for a node to read its log and reject it.
const REFUSE_LIMIT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_millis(20);

/// One flipped bit.
#[derive(Debug)]
pub(crate) struct Flip {
    path: PathBuf,
    /// Counted from the end, because a file gains a header when its store encrypts it.
    from_end: u64,
    bit: u8,
    /// Identifies a log, so that a new one with the same name is not touched.
    inode: u64,
}

impl Flip {
    /// Flips bit `bit` of byte `at`.
    pub(crate) fn new(path: &Path, at: u64, bit: u8) -> anyhow::Result<Self> {
        let metadata = std::fs::metadata(path)?;
        let from_end = metadata.len().checked_sub(at).context("the file is too short")?;
        let flip = Self { path: path.to_owned(), from_end, bit: bit % 8, inode: metadata.ino() };
        flip.flip()?;
        Ok(flip)
    }

    fn flip(&self) -> anyhow::Result<()> {
        let file: File = OpenOptions::new().read(true).write(true).open(&self.path)?;
        let mut byte = [0];
        let at =
            file.metadata()?.len().checked_sub(self.from_end).context("the file has shrunk")?;
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 1 << self.bit], at)?;
        Ok(())
    }

    /// Restores the bit. Returns false if the file no longer exists.
    pub(crate) fn undo(&self) -> anyhow::Result<bool> {
        let Ok(metadata) = std::fs::metadata(&self.path) else { return Ok(false) };
        // An encrypted store replaces a table file by a copy under a new key, which has the same bit flipped.
        let is_table = self.path.extension().is_some_and(|it| it == "sst");
        if metadata.ino() != self.inode && !is_table {
            return Ok(false);
        }
        self.flip()?;
        Ok(true)
    }
}

/// A store's newest write-ahead log file and its length. A node always reads this file at startup.
fn newest_log(data: &Path) -> anyhow::Result<(PathBuf, u64)> {
    let files = std::fs::read_dir(data.join("db"))?;
    let paths = files.flatten().map(|entry| entry.path());
    let logs = paths.filter(|path| path.extension().is_some_and(|ending| ending == "log"));
    let newest = logs.max().context("no log file")?;
    let bytes = std::fs::metadata(&newest)?.len();
    Ok((newest, bytes))
}

/// Kills a node and flips a bit in the middle of its write-ahead log. The node must refuse to start.
pub(crate) fn flip_log(cluster: &mut Cluster, fault: &Fault, one: usize) -> anyhow::Result<Target> {
    let stop = cluster.stop.clone();
    let node = &mut cluster.nodes[one];
    let data = node.setup.data.clone();
    let long = || {
        let (path, bytes) = newest_log(&data)?;
        if bytes < LOG_BYTES_MIN {
            bail!("the log has {bytes} bytes")
        }
        Ok((path, bytes))
    };
    stop.wait("a long enough log", LOG_LIMIT, long)?;
    let from_ms = unix_ms();
    node.kill9();
    let mut target = Target::new(node.setup.name.clone());
    target.degraded = Degraded::Never;
    let Ok((path, bytes)) = long() else {
        // The node switched to a new log file between the check and the kill.
        target.note("the log is too short: no bit flipped".to_owned());
        node.start()?;
        return Ok(target);
    };
    let flip = Flip::new(&path, bytes / 2, (fault.pick >> 8) as u8)?;
    let log_start = node.log().len();
    node.start()?;
    let ended =
        stop.wait("the node exits", REFUSE_LIMIT, || node.ended()?.context("still running"));
    stop.check()?;
    let message = node.log().split_off(log_start);
    match ended {
        Ok(how) if message.contains(CORRUPTION) && !how.ends_with(" 0") => {
            target.note(format!("refused to start: {how}, {CORRUPTION}"));
        }
        Ok(how) => target.problem(format!("{how} on a damaged log, without {CORRUPTION}")),
        Err(error) => target.problem(format!("started on a damaged log: {error:#}")),
    }
    stop.sleep(fault.hold)?;
    node.kill9();
    if !flip.undo()? {
        target.problem(format!("{} was damaged and is gone", path.display()));
    }
    target.degraded = Degraded::During(Window { from_ms, to_ms: unix_ms() });
    node.start()?;
    Ok(target)
}

/// Flips a bit in the middle of an SST file. The node must exit when it reads the block. If it does not read the block
/// during the fault, `store show`, which reads everything, must detect the corruption.
pub(crate) fn flip_table(
    cluster: &mut Cluster,
    fault: &Fault,
    one: usize,
) -> anyhow::Result<Target> {
    let stop = cluster.stop.clone();
    let binary = cluster.binary().to_owned();
    let node = &mut cluster.nodes[one];
    // A graceful stop flushes the memtables to SST files.
    let from_ms = unix_ms();
    node.terminate(&stop, TERMINATE_LIMIT)?;
    let mut target = Target::new(node.setup.name.clone());
    target.degraded = Degraded::Never;
    let files = match stores::show(&binary, &node.setup.data)? {
        Ok(files) => files,
        Err(message) => {
            bail!("cannot read the store of {} before the fault: {message}", node.setup.name)
        }
    };
    let data = |family: &str| !matches!(family, "raft" | "state" | "meta");
    // A blob file may hold dead values, which nothing reads.
    let tables = files.iter().filter(|file| file.path.extension().is_some_and(|it| it == "sst"));
    let tables = tables.filter(|file| data(&file.family) && file.bytes >= TABLE_BYTES_MIN);
    let Some(file) = tables.max_by_key(|file| file.bytes) else {
        target.note("no SST file is large enough: no bit flipped".to_owned());
        node.start()?;
        return Ok(target);
    };
    let flip = Flip::new(&file.path, file.bytes / 2, (fault.pick >> 8) as u8)?;
    let log_start = node.log().len();
    // From here on the node serves, until it reads the damaged block.
    target.degraded = Degraded::During(Window { from_ms, to_ms: unix_ms() });
    node.start()?;
    let begun = Instant::now();
    let mut ended = None;
    while ended.is_none() && begun.elapsed() < fault.hold {
        stop.sleep(PERIOD)?;
        ended = node.ended()?;
    }
    let after = begun.elapsed().as_secs_f64();
    node.kill9();
    let message = node.log().split_off(log_start);
    let name = format!("{} of column family {}", file.path.display(), file.family);
    match ended {
        Some(how) if message.contains(CORRUPTION) && !how.ends_with(" 0") => {
            target.note(format!("exited after {after:.1} s: {how}, {CORRUPTION}"));
        }
        Some(how) => target.problem(format!("{how} with damage in {name}, without {CORRUPTION}")),
        None => match stores::show(&binary, &node.setup.data)? {
            Err(message) if message.contains(CORRUPTION) => {
                target.note(
                    "the node did not read the block; `store show` detects the corruption"
                        .to_owned(),
                );
            }
            Err(message) => {
                target.problem(format!("`store show` failed with another error: {message}"))
            }
            Ok(_) if file.path.exists() => {
                target.problem(format!("corruption in {name} was not detected"))
            }
            Ok(_) => target.note("the file was deleted before it was read".to_owned()),
        },
    }
    flip.undo()?;
    node.start()?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bit_is_flipped_and_flipped_back_only_in_the_same_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "abc").unwrap();
        let flip = Flip::new(&path, 1, 8).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"acc");
        assert!(flip.undo().unwrap());
        assert_eq!(std::fs::read(&path).unwrap(), b"abc");
        let kept = directory.path().join("kept");
        std::fs::rename(&path, &kept).unwrap();
        std::fs::write(&path, "abc").unwrap();
        assert!(!flip.undo().unwrap());
        assert_eq!(std::fs::read(&path).unwrap(), b"abc");
    }

    #[test]
    fn the_newest_log_is_taken() {
        let directory = tempfile::tempdir().unwrap();
        let database = directory.path().join("db");
        std::fs::create_dir(&database).unwrap();
        assert!(newest_log(directory.path()).is_err());
        for (name, text) in [("000009.log", "12"), ("000010.log", "3"), ("000011.sst", "456")] {
            std::fs::write(database.join(name), text).unwrap();
        }
        let newest = newest_log(directory.path()).unwrap();
        assert_eq!(newest, (database.join("000010.log"), 1));
    }
}
