//! The record of one-shot transactions.

use crate::{Blob, Version};

/// One transaction as its client saw it. Repeats with the same receipt belong to one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The process that made it.
    pub process: u64,
    /// When it began, by the clock of the history.
    pub invoke: u64,
    /// When it ended.
    pub complete: u64,
    /// What the client asked for.
    pub request: Request,
    /// What it was told.
    pub reply: Reply,
}

/// The conditions and changes of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// All of them test the state before the transaction.
    pub conditions: Vec<(Blob, Test)>,
    /// The changes of one key are made in this order.
    pub changes: Vec<(Blob, Change)>,
    /// Further keys whose state is returned.
    pub gets: Vec<Blob>,
    /// The key in which the cluster records the outcome. The checker ignores its value.
    pub receipt: Option<Blob>,
}

impl Request {
    /// Its keys, except the receipt. A key may come several times.
    pub fn keys(&self) -> impl Iterator<Item = &Blob> {
        let tested = self.conditions.iter().map(|(key, _)| key);
        tested.chain(self.changes.iter().map(|(key, _)| key)).chain(&self.gets)
    }
}

/// A condition on one key. For bounds, an absent key counts as 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Test {
    /// It has this value.
    Equals(Blob),
    /// It has no value.
    Absent,
    /// It has this [`State::version`].
    Version(u64),
    /// Its integer is at least this one.
    AtLeast(i64),
    /// Its integer is at most this one.
    AtMost(i64),
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Stores this value.
    Put(Blob),
    /// Removes the value.
    Delete,
    /// Adds to the integer. An absent key counts as 0.
    Add(i64),
    /// Stores the smaller integer; this one if the key is absent.
    Min(i64),
    /// Stores the larger integer; this one if the key is absent.
    Max(i64),
}

/// The state of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// `None` if the key is absent.
    pub value: Option<Blob>,
    /// The commit timestamp of the value; 0 if the key is absent.
    pub version: u64,
}

impl State {
    /// The state of a key whose newest version is `newest`.
    pub(super) fn of(newest: Option<&Version>) -> Self {
        match newest {
            Some(Version { commit_ts, value: Some(value), .. }) => {
                Self { value: Some(value.clone()), version: *commit_ts }
            }
            _ => Self::default(),
        }
    }
}

/// The outcome that a client was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The transaction committed.
    Applied {
        /// Its commit timestamp.
        commit_ts: u64,
        /// The state after it of each key that it read or computed. `None` if the reply came from a receipt.
        states: Option<Vec<(Blob, State)>>,
    },
    /// A condition did not hold.
    Unmet {
        /// Its index.
        condition: usize,
        /// The state of its key. `None` if the reply came from a receipt.
        found: Option<State>,
    },
    /// A value was not an integer, or a sum overflowed.
    Inapplicable,
    /// It certainly had no effect, for a reason that does not depend on the data.
    Failed,
    /// It may take effect once, at any time after it began.
    Unknown,
}
