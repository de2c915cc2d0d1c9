//! Interruption: after Ctrl-C or SIGTERM, every wait of the harness fails early, so that owners clean up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};

/// Polling interval for interruption and for awaited conditions.
const PERIOD: Duration = Duration::from_millis(20);

/// Whether Ctrl-C or SIGTERM was received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    /// Handles both signals for the rest of the process.
    pub(crate) fn listen() -> anyhow::Result<Self> {
        let stop = Self::default();
        let seen = stop.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            runtime.block_on(async {
                let take = |kind| signal(kind).expect("the signal handler can be installed");
                let (mut interrupt, mut terminate) =
                    (take(SignalKind::interrupt()), take(SignalKind::terminate()));
                loop {
                    tokio::select! {
                        _ = interrupt.recv() => {}
                        _ = terminate.recv() => {}
                    }
                    eprintln!("stopping: removing nodes, mounts and namespaces");
                    seen.0.store(true, Ordering::Relaxed);
                }
            });
        })?;
        Ok(stop)
    }

    /// Fails if the run was interrupted.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match self.0.load(Ordering::Relaxed) {
            true => bail!("interrupted"),
            false => Ok(()),
        }
    }

    /// Sleeps, unless interrupted.
    pub(crate) fn sleep(&self, duration: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + duration;
        loop {
            self.check()?;
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            std::thread::sleep(left.min(PERIOD));
        }
    }

    /// Calls `poll` until it succeeds. On a timeout, returns its last error.
    pub(crate) fn wait<T>(
        &self,
        what: &str,
        limit: Duration,
        mut poll: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let until = Instant::now() + limit;
        loop {
            match poll() {
                Ok(value) => return Ok(value),
                Err(missing) if Instant::now() >= until => {
                    return Err(missing)
                        .with_context(|| format!("{what}: timed out after {limit:?}"));
                }
                Err(_) => self.sleep(PERIOD)?,
            }
        }
    }
}
