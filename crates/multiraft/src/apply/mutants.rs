//! Mutants of the apply task that need logic of their own.

use cribwork_engine::Engine;
use cribwork_types::mutant;
use cribwork_types::{Cf, RangeId, ReplicaId, StoreId, WriteBatch};

use crate::format::command::Command;
use crate::format::keys;
use crate::format::log_id::LogId;
use crate::format::records::AppliedRecord;
use crate::machine::outcome::ProposalOutcome;

/// Writes the applied record in a batch of its own, so that a crash can separate it from the data. Returns false, and
/// writes nothing, unless the mutant is on.
pub(super) fn write_applied_apart(
    engine: &dyn Engine,
    range: RangeId,
    applied: &AppliedRecord,
) -> bool {
    if !mutant!("applied-apart") {
        return false;
    }
    let mut apart = WriteBatch::new();
    apart.put(Cf::State, keys::applied(range), applied.encode());
    let _ = engine.write(&apart);
    true
}

/// Makes store 1 act like an old build that skips the commands it does not know. Returns their outcome.
pub(super) fn skip_unknown(store: StoreId, command: &Command) -> Option<ProposalOutcome> {
    let skips = mutant!("unknown-skipped") && store.get() == 1 && command.feature().is_some();
    skips.then_some(ProposalOutcome::Refused("this build does not know the command"))
}

/// Makes each replica skip the writes of one entry in 32, a different one on each replica.
pub(super) fn skips_write(replica: ReplicaId, position: LogId) -> bool {
    mutant!("skip-apply") && (position.index + replica.get()).is_multiple_of(32)
}

/// Leaves a changed descriptor unwritten.
pub(super) fn skips_descriptor(is_split: bool) -> bool {
    match is_split {
        true => mutant!("split-not-written"),
        false => mutant!("members-not-written"),
    }
}
