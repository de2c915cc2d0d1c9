//! A separate wall clock for each node, through a preloaded C library.
//!
//! The monotonic clock is unchanged: leases and deadlines use it, and it does not jump on real machines.

use std::path::{Path, PathBuf};

use anyhow::bail;

use crate::system::shell;

const SOURCE: &str = include_str!("../../shim/wrong_clock.c");

/// The possible jumps, seconds.
const JUMPS_S: [i64; 8] = [-1, 1, -10, 10, -120, 120, -7200, 7200];

/// A node trusts a wall clock that is this close to those of its peers, seconds.
pub(crate) const TOLERATED_S: i64 = 5;

/// Compiles the library into `directory`, and returns its path for `LD_PRELOAD`.
pub(crate) fn preload(directory: &Path) -> anyhow::Result<String> {
    Ok(shell::compile_library(directory, "wrong_clock", SOURCE)?.display().to_string())
}

/// The jump that `pick` selects, seconds.
pub(crate) fn jump_s(pick: u64) -> i64 {
    JUMPS_S[(pick >> 32) as usize % JUMPS_S.len()]
}

/// The clock of one node.
#[derive(Debug)]
pub(crate) struct Clock {
    file: PathBuf,
}

impl Clock {
    /// A clock with no offset. `file` holds the current offset.
    pub(crate) fn new(file: PathBuf) -> anyhow::Result<Self> {
        let clock = Self { file };
        clock.set(0)?;
        Ok(clock)
    }

    /// The environment variables that the library needs.
    pub(crate) fn environment(&self) -> [(&'static str, String); 1] {
        [("CRIBWORK_CHAOS_CLOCK", self.file.display().to_string())]
    }

    /// Sets the offset. It takes effect within a tenth of a second.
    pub(crate) fn set(&self, offset_s: i64) -> anyhow::Result<()> {
        // Renames the file into place, so that a process never reads a partial write.
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{offset_s:+}\n"))?;
        Ok(std::fs::rename(&new, &self.file)?)
    }
}

/// Checks that the library works, using `date`.
pub(crate) fn probe(directory: &Path) -> anyhow::Result<()> {
    let library = preload(directory)?;
    let clock = Clock::new(directory.join("clock"))?;
    clock.set(-86_400)?;
    let mut date = std::process::Command::new("date");
    date.arg("+%s").env("LD_PRELOAD", &library).envs(clock.environment());
    let message = String::from_utf8_lossy(&date.output()?.stdout).trim().to_owned();
    let real = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_secs();
    match message.parse::<u64>() {
        Ok(faked) if (80_000..100_000).contains(&real.saturating_sub(faked)) => Ok(()),
        _ => bail!("{library} has no effect: `date` printed {message:?}"),
    }
}
