//! Collects the rows that deserve the same warning, so that any number of them gives one short message.

use std::collections::BTreeSet;

/// The most lines that a warning names.
const LINES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Tally {
    rows: u64,
    /// The lowest lines, and what is said about the first of them.
    lines: BTreeSet<u64>,
    first: String,
}

impl Tally {
    pub(super) fn add(&mut self, line: u64, describe: impl FnOnce() -> String) {
        if self.lines.first().is_none_or(|first| line < *first) {
            self.first = describe();
        }
        self.rows += 1;
        self.lines.insert(line);
        if self.lines.len() > LINES_MAX {
            self.lines.pop_last();
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        let start = format!("line {}: {}", self.lines.first()?, self.first);
        let lines: Vec<_> = self.lines.iter().map(u64::to_string).collect();
        let rest =
            if lines.len() == LINES_MAX && self.rows > LINES_MAX as u64 { ", ..." } else { "" };
        Some(match (self.rows, lines.len()) {
            (1, _) => start,
            (rows, 1) => format!("{start} ({rows} such rows)"),
            (rows, _) => format!("{start} ({rows} such rows, on lines {}{rest})", lines.join(", ")),
        })
    }
}
