//! Signals, from Ctrl-C or a service manager.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::failure::Failure;

/// Handlers for SIGINT and SIGTERM. Once they are installed, these signals no longer terminate the process.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs both handlers. Must be called on a tokio runtime.
    pub(crate) fn take() -> Result<Self, Failure> {
        let take = |kind| signal(kind).map_err(|error| Failure::system("signals", &error));
        Ok(Self {
            interrupt: take(SignalKind::interrupt())?,
            terminate: take(SignalKind::terminate())?,
        })
    }

    /// Waits for the next SIGINT or SIGTERM.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Installs a handler for SIGHUP, which then no longer terminates the process.
pub(crate) fn hangups() -> Result<Signal, Failure> {
    signal(SignalKind::hangup()).map_err(|error| Failure::system("signals", &error))
}
