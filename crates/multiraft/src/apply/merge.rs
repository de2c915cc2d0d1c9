//! Applying a merge: retiring the source replica. [`crate::replica::merge`] describes the protocol.

use std::sync::Arc;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, RangeId, WriteBatch};

use crate::apply::Applier;
use crate::error::RaftError;
use crate::format::tombstone;
use crate::replica::Replica;

/// The replica of `right` on this store, which is about to be absorbed; its burial goes into `batch`.
///
/// # Errors
/// [`RaftError::Fatal`] if there is none that is frozen: this store would have a hole, so it goes no
/// further.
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
        if has(Bug::MergeUnready) {
            return Ok(None);
        }
        let why = format!("range {} is to be absorbed and is not frozen here", merge_of.id);
        return Err(RaftError::Fatal { range: target, why });
    };
    if !has(Bug::SourceStays) {
        tombstone::write_tombstone(batch, source.range_id(), source.replica_id());
    }
    Ok(Some(source))
}

/// A replica whose range was absorbed, as was just written, is one no more.
pub(crate) fn retire_source(applier: &Applier, source: &Arc<Replica>, target: RangeId) {
    if has(Bug::SourceStays) {
        return;
    }
    source.applied().mark_absorbed(target);
    source.lifecycle().retire();
    applier.registry.forget(source);
    source.leadership().step_down(source.context());
    applier.context.metrics.absorbed.inc();
    tracing::info!(range = %source.range_id(), into = %target, "merged");
}
