//! Signals, from Ctrl-C or a service manager.

use cribwork_runtime::tokio_runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::failure::Failure;

/// The exit status of a process that a signal stops at once, as shells report it for SIGINT.
pub(crate) const INTERRUPTED: i32 = 130;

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

/// Calls `handle` at each SIGINT, and exits if it returns false. It has a thread of its own, so that Ctrl-C also ends a
/// long computation.
pub(crate) fn on_interrupt(handle: impl Fn() -> bool + Send + 'static) -> Result<(), Failure> {
    let listen = move || -> std::io::Result<()> {
        tokio_runtime(1)?.block_on(async {
            let mut interrupts = signal(SignalKind::interrupt())?;
            while interrupts.recv().await.is_some() && handle() {}
            cribwork_server::process_log::exit(INTERRUPTED)
        })
    };
    // If the thread cannot install its handler, the signal terminates the process as usual.
    let thread = std::thread::Builder::new().name("interrupts".to_owned()).spawn(listen);
    thread.map(drop).map_err(|error| Failure::system("signals", &error))
}
