//! Starting a consistency check, and asking whether this replica has failed one. The apply task computes the checksums.

use std::sync::Arc;

use crate::error::RaftError;
use crate::format::command::{Body, Command};
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;

impl Replica {
    /// Proposes an entry at which every replica of this range computes its checksums, and returns its index.
    /// [`crate::MultiRaft::checksum_at`] returns the result on each store.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn start_consistency_check(self: &Arc<Self>) -> Result<u64, RaftError> {
        let evaluated = self.token().await?.evaluated();
        let command = Command { evaluated, body: Body::Checksum };
        match self.propose_command(command).await? {
            ProposalOutcome::Applied(applied) => Ok(applied.index),
            outcome => Err(self.failure(outcome)),
        }
    }

    /// True if this replica is known to be inconsistent with the others. It should serve no reads while another replica
    /// leads.
    pub fn is_inconsistent(&self) -> bool {
        self.context.inconsistent.contains(self.range, self.id)
    }
}
