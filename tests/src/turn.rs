//! Limits how many tests run a cluster at once. Clusters that starve each other of CPU lose their leaders and miss
//! deadlines, but most tests spend their time waiting for timers, so two cores can carry three.

use std::fs::File;
use std::num::NonZero;
use std::time::Duration;

use crate::poll::wait_until;
use crate::process::build_directory;

/// The longest wait for a turn. Only a test that hangs holds one for so long.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The right to run a cluster, until it is dropped. It is a lock on a file, so it counts across threads and across
/// the processes of a test runner.
#[derive(Debug)]
pub struct Turn {
    _lock: File,
}

impl Turn {
    /// Waits until one of the turns is free.
    pub fn take() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let turns = cores / 2 + 2;
        wait_until("a turn to run a cluster", WAIT_MAX, || {
            (0..turns).find_map(Self::try_take).ok_or_else(|| format!("all {turns} are taken"))
        })
    }

    fn try_take(turn: usize) -> Option<Self> {
        let path = build_directory().join(format!("cribwork-tests-{turn}.lock"));
        let file = File::create(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        file.try_lock().ok().map(|()| Self { _lock: file })
    }
}
