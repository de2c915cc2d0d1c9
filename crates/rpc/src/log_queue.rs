//! [`LogQueue`]: a bounded queue of log lines, and the thread that writes them. Only that thread waits for the log's
//! destination without a time limit.
//!
//! `tracing-appender` has such a queue too. But it bounds lines instead of bytes, does not count failed writes, and
//! cannot wait for one line, which the audit log needs.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;

/// The size of the lines that may wait. Above it, the older half is dropped, so the newest line is always kept.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long a caller waits for a line that it can do without.
pub const SHORT_WAIT: Duration = Duration::from_millis(100);
/// How long a caller waits for a line that must be written first.
pub const LONG_WAIT: Duration = Duration::from_secs(2);

/// Why a line may be missing from the log.
#[derive(Debug, PartialEq, Eq)]
pub enum Unwritten {
    /// It is still queued, or is being written.
    Late,
    /// It, or a later line, was dropped for this reason.
    Dropped(String),
}

/// A queue of lines, which are numbered from 1. Once it is dropped, its thread writes the rest and ends.
pub struct LogQueue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// It is never held during a write.
    state: Mutex<State>,
    has_work: Condvar,
    has_progressed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct State {
    lines: VecDeque<(u64, String)>,
    bytes: usize,
    /// The number of the newest line.
    pushed: u64,
    /// No line up to this number is queued or being written.
    finished: u64,
    /// The newest line that was dropped, and why.
    last_dropped: Option<(u64, String)>,
    /// The longest wait that has expired since the thread last caught up.
    expired_wait: Duration,
    /// When the thread began the write that is in progress.
    writing_since: Option<Instant>,
    is_closed: bool,
}

impl State {
    fn pop(&mut self) -> Option<(u64, String)> {
        self.lines.pop_front().inspect(|(_, line)| self.bytes -= line.len())
    }

    fn note_dropped(&mut self, number: u64, why: &str) {
        if self.last_dropped.as_ref().is_none_or(|(last, _)| *last < number) {
            self.last_dropped = Some((number, why.to_owned()));
        }
    }
}

impl LogQueue {
    /// Creates a queue that counts in `dropped` each line that overflows it or fails to be written.
    pub fn new(dropped: Counter) -> Self {
        Self(Arc::new(Shared { dropped, ..Shared::default() }))
    }

    /// Starts the thread that passes each line to `write`.
    ///
    /// It is no worker of a `Runtime`: a node waits for those when it stops, and this thread may be blocked for ever.
    pub fn start(
        &self,
        name: &str,
        write: impl FnMut(&str) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let shared = self.0.clone();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || shared.write_lines(write)).map(drop)
    }

    /// Queues a line without waiting, and returns its number.
    pub fn push(&self, line: String) -> u64 {
        let mut state = self.0.state.lock();
        if state.bytes + line.len() > QUEUED_BYTES_MAX {
            while state.bytes + line.len() > QUEUED_BYTES_MAX / 2
                && let Some((number, _)) = state.pop()
            {
                state.note_dropped(number, "too many lines wait to be written");
                self.0.dropped.inc();
            }
        }
        let number = state.pushed + 1;
        state.pushed = number;
        state.bytes += line.len();
        state.lines.push_back((number, line));
        self.0.has_work.notify_one();
        number
    }

    /// Blocks for at most `limit`, until the line `number` has been written.
    ///
    /// After a wait has expired, only a longer one blocks until the thread has caught up. A stalled destination
    /// therefore delays its first callers, and not every caller.
    pub fn wait(&self, number: u64, limit: Duration) -> Result<(), Unwritten> {
        let mut state = self.0.state.lock();
        if limit > state.expired_wait {
            self.0.has_progressed.wait_while_for(&mut state, |it| it.finished < number, limit);
        }
        if state.finished < number {
            state.expired_wait = state.expired_wait.max(limit);
            return Err(Unwritten::Late);
        }
        match &state.last_dropped {
            Some((last, why)) if *last >= number => Err(Unwritten::Dropped(why.clone())),
            _ => Ok(()),
        }
    }

    /// How long the write in progress has taken so far, if there is one.
    pub fn write_time(&self) -> Option<Duration> {
        self.0.state.lock().writing_since.map(|since| since.elapsed())
    }

    /// As [`Self::wait`], for all lines so far.
    pub fn flush(&self, limit: Duration) {
        let newest = self.0.state.lock().pushed;
        // A dropped line has been counted.
        _ = self.wait(newest, limit);
    }
}

impl Drop for LogQueue {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.has_work.notify_one();
    }
}

impl Shared {
    fn write_lines(&self, mut write: impl FnMut(&str) -> io::Result<()>) {
        while let Some((number, line)) = self.next_line() {
            let failure = write(&line).err().map(|error| error.to_string());
            let mut state = self.state.lock();
            if let Some(why) = failure {
                state.note_dropped(number, &why);
                self.dropped.inc();
            }
            (state.finished, state.writing_since) = (number, None);
            if state.lines.is_empty() {
                state.expired_wait = Duration::ZERO;
            }
            self.has_progressed.notify_all();
        }
    }

    /// Blocks until there is a line. Returns `None` once the queue is closed and empty.
    #[allow(clippy::disallowed_methods, reason = "this thread runs outside any runtime")]
    fn next_line(&self) -> Option<(u64, String)> {
        let mut state = self.state.lock();
        self.has_work.wait_while(&mut state, |it| it.lines.is_empty() && !it.is_closed);
        state.pop().inspect(|_| state.writing_since = Some(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    const FOR_EVER: Duration = Duration::from_secs(24 * 3600);

    /// Starts the thread. A write blocks until the test receives its line, and the line `bad` fails.
    fn start(queue: &LogQueue) -> Receiver<String> {
        let (sender, written) = sync_channel(0);
        let write = move |line: &str| match line {
            "bad" => Err(io::Error::other("no space")),
            _ => sender.send(line.to_owned()).map_err(io::Error::other),
        };
        queue.start("test-log", write).unwrap();
        written
    }

    #[test]
    fn a_full_queue_drops_and_counts_its_oldest_lines() {
        let dropped = Counter::default();
        let queue = LogQueue::new(dropped.clone());
        let line = |number: usize| format!("{number:1024}");
        let count = 3 * QUEUED_BYTES_MAX / 1024;
        for number in 0..count {
            queue.push(line(number));
            assert!(queue.0.state.lock().bytes <= QUEUED_BYTES_MAX);
        }
        let written = start(&queue);
        drop(queue);
        let kept: Vec<_> = (dropped.get() as usize..count).map(line).collect();
        assert!(kept.len() >= QUEUED_BYTES_MAX / 2 / 1024, "only {} lines are kept", kept.len());
        assert!(written.iter().eq(kept), "each line is either counted or written in order");
    }

    #[test]
    fn a_dropped_line_is_counted_and_reported_to_its_waiter() {
        let dropped = Counter::default();
        let queue = LogQueue::new(dropped.clone());
        let overflowed = queue.push("x".repeat(QUEUED_BYTES_MAX));
        let good = queue.push("good".to_owned());
        let written = start(&queue);
        assert_eq!(written.recv().unwrap(), "good");
        assert_eq!(queue.wait(good, FOR_EVER), Ok(()));
        assert!(matches!(queue.wait(overflowed, FOR_EVER), Err(Unwritten::Dropped(_))));

        let bad = queue.push("bad".to_owned());
        assert_eq!(queue.wait(bad, FOR_EVER), Err(Unwritten::Dropped("no space".to_owned())));
        let again = queue.push("again".to_owned());
        assert_eq!(written.recv().unwrap(), "again");
        assert_eq!((queue.wait(again, FOR_EVER), dropped.get()), (Ok(()), 2));
    }

    #[test]
    fn callers_stop_waiting_for_a_stalled_thread_until_it_has_caught_up() {
        let queue = LogQueue::new(Counter::default());
        let (written, short) = (start(&queue), Duration::from_millis(1));
        let expired_wait = || queue.0.state.lock().expired_wait;
        let first = queue.push("first".to_owned());
        assert_eq!((queue.wait(first, short), expired_wait()), (Err(Unwritten::Late), short));

        queue.0.state.lock().expired_wait = FOR_EVER;
        let second = queue.push("second".to_owned());
        assert_eq!(queue.wait(second, FOR_EVER), Err(Unwritten::Late));
        assert!(written.iter().take(2).eq(["first", "second"]));
        assert_eq!((queue.wait(second, 2 * FOR_EVER), expired_wait()), (Ok(()), Duration::ZERO));
    }
}
