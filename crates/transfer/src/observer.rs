//! [`Observer`]: how a transfer reports to its caller.

/// Receives the progress of a transfer, and what it has to tell the user.
pub trait Observer {
    /// A stage of a copy begins.
    fn begin(&mut self, _stage: &'static str) {}
    fn advance(&mut self, rows: u64, bytes: u64);
    fn note(&mut self, text: &str);
    fn warn(&mut self, text: &str);
}
