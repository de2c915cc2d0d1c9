//! The outcome of a proposed command.

use cribwork_types::RangeDescriptor;

/// A proposal took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Index of its entry.
    pub index: u64,
}

/// What apply, or its absence, says about one command.
#[derive(Clone, Debug)]
pub(crate) enum ProposalOutcome {
    Applied(Applied),
    /// Applied, and it split the range: left and right.
    Split(Box<(RangeDescriptor, RangeDescriptor)>),
    /// Without effect: evaluated under another epoch. The range as it is now.
    StaleEpoch(Box<RangeDescriptor>),
    /// Without effect: evaluated under another leader.
    StaleLeader,
    /// Without effect: the command does not fit the range.
    Refused(&'static str),
    /// Never entered the log.
    NotProposed,
    /// The log went on without it.
    Superseded,
    /// Nobody knows.
    Lost(&'static str),
}
