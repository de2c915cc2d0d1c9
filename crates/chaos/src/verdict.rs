//! The verdict of a run or of one of its checks.

use serde::Serialize;

/// The overall result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// Every check passed.
    Holds,
    /// A guarantee was violated.
    Violated,
    /// A check could not be completed.
    Unchecked,
}

impl Verdict {
    /// The worse of two.
    pub(crate) fn worse(self, other: Self) -> Self {
        match (self, other) {
            (Verdict::Violated, _) | (_, Verdict::Violated) => Verdict::Violated,
            (Verdict::Unchecked, _) | (_, Verdict::Unchecked) => Verdict::Unchecked,
            (Verdict::Holds, Verdict::Holds) => Verdict::Holds,
        }
    }
}
