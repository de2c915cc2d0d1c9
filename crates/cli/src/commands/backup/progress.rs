//! Shows the progress of a backup or a restore on stderr, if that is a terminal.

use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_backup::{Progress, Stage};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const WITH_TOTAL: &str = "{prefix} {wide_bar} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";
const WITHOUT_TOTAL: &str = "{prefix} {spinner} {bytes}, {bytes_per_sec}, {elapsed}";

pub(crate) struct Bar {
    bar: ProgressBar,
    has_begun_to_write: AtomicBool,
}

impl Default for Bar {
    fn default() -> Self {
        let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
        Self { bar, has_begun_to_write: AtomicBool::new(false) }
    }
}

impl Bar {
    /// Removes the bar from the terminal, until another stage begins.
    pub(crate) fn clear(&self) {
        self.bar.finish_and_clear();
    }

    /// True if a restore has claimed its target.
    pub(super) fn has_begun_to_write(&self) -> bool {
        self.has_begun_to_write.load(Ordering::Relaxed)
    }
}

impl Progress for Bar {
    fn begin(&self, stage: Stage, total: Option<u64>) {
        self.has_begun_to_write.fetch_or(stage == Stage::Restore, Ordering::Relaxed);
        let template = if total.is_some() { WITH_TOTAL } else { WITHOUT_TOTAL };
        self.bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        self.bar.set_prefix(match stage {
            Stage::BackUp => "backing up",
            Stage::Verify => "verifying",
            Stage::Merge => "merging",
            Stage::Restore => "restoring",
            Stage::Compare => "comparing",
        });
        if let Some(total) = total {
            self.bar.set_length(total);
        }
        self.bar.reset();
    }

    fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
    }
}
