//! Applying a merge: retiring the source replica. [`crate::replica::merge`] describes the protocol.

use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, RangeId, WriteBatch};

use crate::apply::Applier;
use crate::error::RaftError;
use crate::format::tombstone;
use crate::replica::Replica;

/// Adds the tombstone of the local merge source to `batch`, and returns that replica.
///
/// # Errors
/// [`RaftError::Fatal`] if there is no frozen source. The target would have a hole on this store, so it stops.
pub(crate) fn tombstone_source(
    applier: &Applier,
    target: RangeId,
    merge_of: &RangeDescriptor,
    batch: &mut WriteBatch,
) -> Result<Option<Arc<Replica>>, RaftError> {
    let mine = merge_of.replica_on(applier.context.options.store).map(|it| it.id);
    let source = applier.registry.replica(merge_of.id).filter(|source| {
        source.is_initialised()
            && Some(source.replica_id()) == mine
            && !applier.context.installations.contains(merge_of.id)
            && source.applied_record().is_frozen()
    });
    let Some(source) = source else {
        if mutant!("merge-unready") {
            return Ok(None);
        }
        let why = format!("merge source {} is not frozen on this store", merge_of.id);
        return Err(RaftError::Fatal { range: target, why });
    };
    if !mutant!("source-stays") {
        tombstone::write_tombstone(batch, source.range_id(), source.replica_id());
    }
    Ok(Some(source))
}

/// Takes a merge source out of service, after its tombstone is written.
pub(crate) fn retire_source(applier: &Applier, source: &Arc<Replica>, target: RangeId) {
    if mutant!("source-stays") {
        return;
    }
    source.applied().mark_absorbed(target);
    source.lifecycle().retire();
    applier.registry.forget(source);
    source.leadership().step_down(source.context());
    applier.context.metrics.absorbed.inc();
    tracing::info!(range = %source.range_id(), into = %target, "merged");
}
