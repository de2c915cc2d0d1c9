//! Mutants of a replica that need logic of their own. The simulator must detect each of them.

use cribwork_types::quirk::{Quirk, hold_up};

use crate::replica::Replica;
use crate::replica::read::{BegunRead, ReadHandle};

/// `LeaseBeforeSnapshot`: checks the lease first and takes the engine snapshot afterwards, so that a pause between the
/// two steps goes unnoticed.
pub(super) async fn read_after_lease_check(
    replica: &Replica,
    begun: BegunRead,
) -> Option<ReadHandle> {
    let term = replica.finish_read(begun)?.token.term();
    hold_up(Quirk::HeldRead, &*replica.context.runtime).await;
    Some(replica.handle(replica.context.engine.snapshot(), term))
}
