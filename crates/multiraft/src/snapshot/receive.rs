//! Receiving a snapshot: chunks are collected in memory, or staged in the store if they are too large.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cribwork_transport::Message;
use cribwork_types::codec::Reader;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, StoreId, WriteBatch};
use tokio::sync::oneshot;

use crate::context::StoreContext;
use crate::format::records::AppliedRecord;
use crate::options::{SNAPSHOT_BODY_BYTES_MAX, SNAPSHOTS_RECEIVED_MAX};
use crate::replica::Replica;
use crate::snapshot::chunk::{ASK, Head, LARGE, LAST, MORE, OFFER, decode_chunk, head};
use crate::snapshot::staging::Staging;
use crate::snapshot::{RangeSnapshot, SnapshotData, SnapshotManager, has_space};

/// A snapshot that brought nothing for this long is given up by its receiver.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Everything that arrived of one snapshot.
pub(crate) struct Arriving {
    /// As its sender said.
    is_large: bool,
    next: u32,
    head: Head,
    /// Parts of a body that is not complete yet.
    parts: BytesMut,
    /// Complete ones, and what they say, as long as they are in memory.
    bodies: Vec<Bytes>,
    batch: WriteBatch,
    /// Of all that were complete.
    bytes: usize,
    /// Where they are from then on.
    staging: Option<Staging>,
    /// Runtime clock of the last part.
    touched: Duration,
}

/// A whole snapshot, ready to be installed.
pub(crate) struct Complete {
    pub(crate) header: Bytes,
    pub(crate) applied: AppliedRecord,
    pub(crate) data: RangeSnapshot,
}

/// What a chunk made of its snapshot.
pub(crate) enum Taken {
    /// The offer is accepted: say so.
    Accepted,
    Part,
    /// The sender is to hear when this completes, if there is anything to wait for.
    Asked(Option<oneshot::Receiver<()>>),
    Whole(Box<Complete>),
}

impl SnapshotManager {
    /// Takes one chunk; gives the snapshot with the last one.
    ///
    /// # Errors
    /// Why the whole snapshot is dropped: a chunk is missing or damaged, a bound is reached, or it
    /// overlaps another range of this store. Said once a snapshot.
    pub(crate) fn take(
        &self,
        from: StoreId,
        message: &Message,
        replica: &Arc<Replica>,
    ) -> Result<Taken, &'static str> {
        let key = (from, message.range);
        let metrics = &replica.context().metrics;
        metrics.snapshot_bytes_received.inc_by(message.payload.len() as u64);
        let mut arriving = self.arriving.lock();
        let taken = self.chunk(&mut arriving, key, message, replica);
        if taken.is_err() {
            arriving.remove(&key);
        }
        metrics.snapshots_receiving.set(arriving.len() as i64);
        taken
    }

    /// Drops what `peer` has begun to send: it begins anew.
    pub(crate) fn drop_from(&self, peer: StoreId) {
        self.arriving.lock().retain(|(from, _), _| *from != peer);
    }

    /// Drops all: the node stops.
    pub(crate) fn clear(&self) {
        self.arriving.lock().clear();
    }

    /// Drops those whose sender was deposed or killed, or has given up: nothing more will come.
    pub(crate) fn expire(&self, context: &StoreContext) {
        let now = context.runtime.now();
        let mut arriving = self.arriving.lock();
        // While this node is busy with what came, its sender waits.
        let is_busy = |state: &Arriving| state.staging.as_ref().is_some_and(Staging::is_busy);
        arriving.retain(|_, state| now.saturating_sub(state.touched) < IDLE_MAX || is_busy(state));
        context.metrics.snapshots_receiving.set(arriving.len() as i64);
    }

    fn chunk(
        &self,
        arriving: &mut HashMap<(StoreId, RangeId), Arriving>,
        key: (StoreId, RangeId),
        message: &Message,
        replica: &Arc<Replica>,
    ) -> Result<Taken, &'static str> {
        let decoded = decode_chunk(message.payload.clone());
        let (number, flags, part) = decoded.map_err(|_| "a damaged chunk")?;
        if flags & OFFER != 0 {
            let is_large = flags & LARGE != 0;
            let others = arriving.iter().filter(|(other, _)| **other != key);
            // A large one may take hours, for which the small ones are not to wait.
            if others.filter(|(_, it)| it.is_large == is_large).count() >= SNAPSHOTS_RECEIVED_MAX {
                return Err("too many snapshots at once");
            }
            let head = head(part).map_err(|_| "a damaged head")?;
            if replica.context().installations.contains(head.descriptor.id) {
                return Err("an earlier one is being installed");
            }
            self.registry.check_overlap(&head.descriptor)?;
            arriving.insert(key, Arriving::new(head, is_large, replica.context().runtime.now()));
            return Ok(Taken::Accepted);
        }
        let state = arriving.get_mut(&key).ok_or("a chunk without a head")?;
        let missing = state.next != number && !has(Bug::SnapshotWithAHole);
        let asks = flags & ASK != 0;
        if (state.head.call != message.call && !asks) || missing {
            return Err("a chunk is missing");
        }
        state.next = number + 1;
        state.touched = replica.context().runtime.now();
        if asks {
            return Ok(Taken::Asked(state.staging.as_ref().map(Staging::written)));
        }
        if state.parts.len() + part.len() > SNAPSHOT_BODY_BYTES_MAX {
            return Err("a body larger than a node takes in");
        }
        state.parts.extend_from_slice(&part);
        if flags & LAST != 0 {
            let state = arriving.remove(&key).ok_or("a chunk without a head")?;
            return Ok(Taken::Whole(Box::new(state.complete())));
        }
        if flags & MORE == 0 {
            state.body(replica.context())?;
        }
        Ok(Taken::Part)
    }
}

impl Arriving {
    fn new(head: Head, is_large: bool, touched: Duration) -> Self {
        let (parts, bodies, batch) = (BytesMut::new(), Vec::new(), WriteBatch::new());
        Self { is_large, next: 1, head, parts, bodies, batch, bytes: 0, staging: None, touched }
    }

    /// A batch is complete.
    fn body(&mut self, context: &Arc<StoreContext>) -> Result<(), &'static str> {
        let body = std::mem::take(&mut self.parts).freeze();
        let mut reader = Reader::new("snapshot chunk", body.clone());
        let puts = WriteBatch::decode(&mut reader).map_err(|_| "a damaged batch")?;
        self.bytes += body.len();
        if let Some(staging) = &self.staging {
            // All of it is written once more when it is brought into place, and there is no way back then.
            if !has_space(context.engine.as_ref(), self.bytes as u64) {
                return Err("the disk has no room for it twice");
            }
            return staging.push(body);
        }
        self.bodies.push(body);
        self.batch.append(puts);
        // At once, or the large ones would take as much memory again as the small ones.
        if self.is_large || context.options.is_staged(self.bytes) {
            let staging = self.staging.insert(Staging::begin(context));
            self.batch = WriteBatch::new();
            return std::mem::take(&mut self.bodies)
                .into_iter()
                .try_for_each(|it| staging.push(it));
        }
        Ok(())
    }

    fn complete(self) -> Complete {
        let Head { header, applied, descriptor, .. } = self.head;
        let (merging, safe_point) = (applied.merging, applied.safe_point);
        let data = match self.staging {
            Some(staging) => SnapshotData::Staged(staging),
            None => SnapshotData::Received(self.batch),
        };
        let data = RangeSnapshot { descriptor, merging, safe_point, data };
        Complete { header, applied, data }
    }
}
