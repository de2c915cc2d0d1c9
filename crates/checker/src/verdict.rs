//! The result of a checker.

use serde::Serialize;

/// Most violations that one verdict lists; [`Verdict::unlisted`] counts the others.
pub const VIOLATIONS_MAX: usize = 100;

/// A violation of a checked property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The description: first the name of the rule or anomaly, then the evidence.
    pub what: String,
    /// The history indexes of the operations involved. In a file, the line number is the index plus one.
    pub ops: Vec<usize>,
}

/// The result of one checker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// Name of the checker.
    pub checker: &'static str,
    /// The number of items checked; each checker defines its items. Zero proves nothing.
    pub checked: u64,
    /// The violations, at most [`VIOLATIONS_MAX`].
    pub violations: Vec<Violation>,
    /// The number of further violations.
    pub unlisted: u64,
    /// Whether it exhausted its budget, in which case it proves nothing.
    pub exhausted: bool,
}

impl Verdict {
    pub(crate) fn new(checker: &'static str) -> Self {
        Self { checker, checked: 0, violations: Vec::new(), unlisted: 0, exhausted: false }
    }

    /// Whether the check was complete and found no violation.
    pub fn ok(&self) -> bool {
        self.violations.is_empty() && !self.exhausted
    }

    pub(crate) fn violation(&mut self, what: impl Into<String>, ops: impl Into<Vec<usize>>) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { what: what.into(), ops: ops.into() });
        } else {
            self.unlisted += 1;
        }
    }
}
