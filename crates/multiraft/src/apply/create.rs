//! Creating an uninitialised replica, which waits for a snapshot.

use std::sync::Arc;

use cribwork_transport::{Class, Message};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, ReplicaId, StoreId, WriteBatch};

use crate::apply::Applier;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::format::{kind, tombstone};
use crate::replica::instance::Host;

impl Applier {
    /// Makes a replica without data, which asks for a snapshot, of a range that a leader has introduced.
    /// While a local range still covers some of it, nothing is done: that one has the split before it,
    /// in its log or in a snapshot. Called by the apply task only, which makes the other ranges.
    pub(crate) fn make_uninitialised(
        self: &Arc<Self>,
        host: &Arc<dyn Host>,
        descriptor_found: &RangeDescriptor,
        id: ReplicaId,
        (by, whom): (StoreId, ReplicaId),
    ) {
        let range = descriptor_found.id;
        if self.remove_if_stale(descriptor_found)
            || self.registry.replica(range).is_some()
            || self.registry.is_creating()
            || self.registry.check_overlap(descriptor_found).is_err()
        {
            return;
        }
        match tombstone::read(self.context.engine.as_ref(), range) {
            Ok(Some(gone)) if gone >= id && !has(Bug::BuriedReturns) => {
                let tombstoned = Message {
                    range,
                    from: id,
                    to: whom,
                    kind: kind::TOMBSTONE,
                    call: 0,
                    payload: bytes::Bytes::new(),
                };
                self.context.send(by, Class::Control, tombstoned);
                return;
            }
            Ok(_) => {}
            Err(error) => return tracing::error!(%error, "cannot read a tombstone"),
        }
        // Of what it is introduced by, it knows the members, and that nothing older concerns it.
        let RangeDescriptor { epoch, replicas, .. } = descriptor_found.clone();
        let descriptor =
            RangeDescriptor { id: range, epoch, replicas, ..RangeDescriptor::default() };
        let record = ReplicaRecord { id, initialised: false, descriptor };
        let mut batch = WriteBatch::new();
        crate::format::initial_state::put_record(&mut batch, &record);
        if let Err(error) = self.context.engine.write(&batch) {
            tracing::error!(%error, "cannot note a new replica");
            return;
        }
        tracing::info!(%range, replica = %id, "waiting for a snapshot");
        self.context.metrics.made_uninitialised.inc();
        self.registry.register(host, record, AppliedRecord::default(), |_| {});
    }
}
