//! Shows a run's progress on stderr: a spinner on a terminal, otherwise one line per second.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Counters that the workers share, used only for display.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) ops: AtomicU64,
    pub(crate) errors: AtomicU64,
}

/// The refresh interval.
pub(crate) const PERIOD: Duration = Duration::from_secs(1);

/// The spinner, or the plain lines.
pub(crate) struct Progress {
    name: &'static str,
    bar: Option<ProgressBar>,
    ops_before: u64,
}

impl Progress {
    pub(crate) fn new(name: &'static str) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{spinner} {prefix} {msg}")
                .expect("the template is valid");
            ProgressBar::new_spinner().with_style(style).with_prefix(name)
        });
        Self { name, bar, ops_before: 0 }
    }

    /// Updates the display. Call it once per [`PERIOD`].
    pub(crate) fn show(&mut self, elapsed: Duration, total: Duration, counters: &Counters) {
        let ops = counters.ops.load(Ordering::Relaxed);
        let errors = counters.errors.load(Ordering::Relaxed);
        let rate = ops - self.ops_before;
        self.ops_before = ops;
        let (elapsed, total) = (elapsed.as_secs(), total.as_secs_f64());
        let message = format!("{elapsed} s of {total} s: {ops} ops, {rate}/s, {errors} errors");
        match &self.bar {
            Some(bar) => {
                bar.set_message(message);
                bar.tick();
            }
            None => print_line(&format!("{} {message}", self.name)),
        }
    }
}

/// Prints a line on stderr. Unlike `eprintln!`, it does not panic if stderr is closed or full.
pub(crate) fn print_line(line: &str) {
    _ = writeln!(std::io::stderr(), "{line}");
}

/// A progress bar for the preload, shown only on a terminal.
pub(crate) fn keys_bar(keys: u32) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {human_pos}/{human_len} keys, {eta} left")
        .expect("the template is valid");
    ProgressBar::new(keys.into()).with_style(style)
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
