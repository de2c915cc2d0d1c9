//! Creating an uninitialised replica, which waits for a snapshot.

use std::sync::Arc;

use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, ReplicaId, StoreId, WriteBatch};

use crate::apply::Applier;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::format::{kind, tombstone};
use crate::replica::instance::Host;

impl Applier {
    /// Creates an uninitialised replica for a descriptor that a peer has sent.
    ///
    /// Does nothing while a local range covers part of it: that range will get the split through its log or a snapshot.
    /// Only the apply task calls this, because it also creates all other replicas.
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
            Ok(Some(gone)) if gone >= id && !mutant!("buried-returns") => {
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
        // The replica owns none of these keys yet. The epoch makes it ignore older descriptors, and the first key lets
        // the placement driver tell whether the range has been merged away.
        let record = ReplicaRecord { id, initialised: false, descriptor: descriptor_found.clone() };
        let mut batch = WriteBatch::new();
        crate::format::initial_state::put_record(&mut batch, &record);
        if let Err(error) = self.context.engine.write(&batch) {
            tracing::error!(%error, "cannot write the record of a new replica");
            return;
        }
        tracing::info!(%range, replica = %id, "waiting for a snapshot");
        self.context.metrics.made_uninitialised.inc();
        self.registry.register(host, record, AppliedRecord::default(), |_| {});
    }
}
