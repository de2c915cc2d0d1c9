//! The outcome of a proposed command.

use cribwork_types::RangeDescriptor;

/// Confirms that a proposal took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Index of its entry.
    pub index: u64,
}

/// What became of one command.
#[derive(Clone, Debug)]
pub(crate) enum ProposalOutcome {
    Applied(Applied),
    /// Applied, and it split the range into these left and right sides.
    Split(Box<(RangeDescriptor, RangeDescriptor)>),
    /// No effect: it was evaluated under another epoch. Holds the current descriptor.
    StaleEpoch(Box<RangeDescriptor>),
    /// No effect: it was evaluated under another leader.
    StaleLeader,
    /// No effect: it is invalid for this range.
    Refused(&'static str),
    /// Never entered the log.
    NotProposed,
    /// An entry of a later term was applied instead.
    Superseded,
    /// The outcome is unknown.
    Lost(&'static str),
}
