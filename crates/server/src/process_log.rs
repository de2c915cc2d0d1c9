//! The process's stderr, for the command line. Once [`start`] has run, text goes through a bounded queue, so that no
//! thread of a node waits for the reader. Until then it is written at once, so that a short command loses nothing.

use std::io::{self, Write};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use cribwork_rpc::log_queue::{LONG_WAIT, LogQueue, SHORT_WAIT};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// A write that has taken this long shows that the reader has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(3);

static QUEUE: OnceLock<LogQueue> = OnceLock::new();
/// Like the log itself, it is shared by all nodes of the process.
static DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);

/// Starts the queue. Its thread calls `write` with each text, and with the number of texts dropped so far. Only the
/// first call in a process has an effect.
///
/// # Errors
/// The operating system's error if it cannot create the thread.
pub fn start(
    mut write: impl FnMut(&str, u64) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let queue = LogQueue::new(DROPPED.clone());
    queue.start("stderr", move |text| write(text, DROPPED.get()))?;
    QUEUE.get_or_init(|| queue);
    Ok(())
}

/// Writes or queues whole lines. Unlike `eprint!`, it does not panic if stderr is closed or full.
pub fn write(text: String) {
    match QUEUE.get() {
        Some(queue) => _ = queue.push(text),
        None => _ = io::stderr().write_all(text.as_bytes()),
    }
}

/// As [`write()`], and waits a moment for the text to be written, unless the reader is known to be behind.
pub fn write_now(text: String) {
    write(text);
    if let Some(queue) = QUEUE.get() {
        queue.flush(SHORT_WAIT);
    }
}

/// Waits a bounded time for the queued text to be written, because the process is about to end.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(LONG_WAIT);
    }
}

/// Ends the process after a [`flush`], so that the log says why it ended.
#[allow(clippy::disallowed_methods, reason = "the queue has been flushed")]
pub fn exit(status: i32) -> ! {
    flush();
    std::process::exit(status)
}

/// For how long the reader has taken nothing, if it has stalled.
pub(crate) fn stalled_for() -> Option<Duration> {
    QUEUE.get()?.write_time().filter(|time| *time >= STALLED_AFTER)
}

pub(crate) fn register(registry: &mut Registry) {
    let help = "Log lines that were dropped because stderr was stalled, closed or full";
    registry.register("cribwork_log_dropped_lines", help, DROPPED.clone());
}
