//! [`Turn`]: bounds the work that a stream does before other tasks run.

/// A turn ends after this many comparisons of a watcher with a change.
pub(super) const COMPARISONS_MAX: usize = 64 * 1024;

#[cfg(test)]
thread_local! {
    /// All comparisons of the test's thread.
    pub(crate) static COUNTED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The comparisons since the task last yielded.
#[derive(Default)]
pub(super) struct Turn(usize);

impl Turn {
    pub(super) fn count(&mut self, comparisons: usize) {
        self.0 += comparisons;
        #[cfg(test)]
        COUNTED.set(COUNTED.get() + comparisons);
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
