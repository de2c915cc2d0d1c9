//! Shows the progress of `import` and `export` on stderr: as a bar on a terminal, and otherwise as occasional notes.

use std::time::Duration;

use cribwork_transfer::Observer;
use cribwork_transfer::input::Source;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::context::Context;
use crate::output::shapes::size;
use crate::output::{note, warn};

const WITH_TOTAL: &str = "{wide_bar} {msg}{bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";
const WITHOUT_TOTAL: &str = "{spinner} {msg}{bytes}, {bytes_per_sec}, {elapsed}";
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Progress<'c> {
    context: &'c Context,
    bar: ProgressBar,
    rows: u64,
    noted_at: Duration,
}

impl<'c> Progress<'c> {
    pub(super) fn new(context: &'c Context, total_bytes: Option<u64>) -> Self {
        let template = if total_bytes.is_some() { WITH_TOTAL } else { WITHOUT_TOTAL };
        let bar = ProgressBar::with_draw_target(total_bytes, ProgressDrawTarget::stderr())
            .with_style(ProgressStyle::with_template(template).expect("the template is valid"));
        Self { context, bar, rows: 0, noted_at: context.runtime.now() }
    }

    /// Uses notes instead of a bar, which would overwrite rows on the same terminal.
    pub(super) fn hide_bar(&self) {
        self.bar.set_draw_target(ProgressDrawTarget::hidden());
    }

    /// Counts the bytes that are read from `source`.
    pub(super) fn counted(&self, source: Source) -> Source {
        Box::new(self.bar.wrap_read(source))
    }

    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// Removes the bar, so that something else can be printed.
    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

impl Observer for Progress<'_> {
    fn advance(&mut self, rows: u64, bytes: u64) {
        self.bar.inc(bytes);
        self.rows += rows;
        self.bar.set_message(format!("{} rows, ", self.rows));
        let now = self.context.runtime.now();
        if self.bar.is_hidden() && now >= self.noted_at + NOTE_INTERVAL {
            self.noted_at = now;
            let total = self.bar.length().map(|it| format!(" of {}", size(it))).unwrap_or_default();
            let text = format!("{} rows so far, {}{total}", self.rows, size(self.bar.position()));
            note(&self.context.global, &text);
        }
    }

    fn note(&mut self, text: &str) {
        self.bar.suspend(|| note(&self.context.global, text));
    }

    fn warn(&mut self, text: &str) {
        self.bar.suspend(|| warn(&self.context.global, text));
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}
