//! [`Turn`]: bounds the work that a stream does before other tasks run.

/// A turn ends after this many comparisons of a watcher with a change.
pub(super) const COMPARISONS_MAX: usize = 64 * 1024;

/// The comparisons since the task last yielded.
#[derive(Default)]
pub(super) struct Turn(usize);

impl Turn {
    pub(super) fn count(&mut self, comparisons: usize) {
        self.0 += comparisons;
    }

    pub(super) fn is_over(&self) -> bool {
        self.0 >= COMPARISONS_MAX
    }

    /// Lets other tasks run, and begins the next turn.
    pub(super) async fn pass(&mut self) {
        self.0 = 0;
        tokio::task::yield_now().await;
    }
}
