//! Receiving a snapshot: chunks are checked and staged as table files, or collected in memory while they are few.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cribwork_engine::KEY_STORED_BYTES_MAX;
use cribwork_transport::Message;
use cribwork_types::codec::Reader;
use cribwork_types::mutant;
use cribwork_types::{Cf, KeyRange, Mutation, RangeId, StoreId, WriteBatch};
use tokio::sync::oneshot;

use crate::context::StoreContext;
use crate::format::keys::data_spans;
use crate::format::records::AppliedRecord;
use crate::options::{SNAPSHOT_BODY_BYTES_MAX, SNAPSHOT_LARGE_BYTES};
use crate::replica::Replica;
use crate::snapshot::chunk::{ASK, Head, LARGE, LAST, MORE, OFFER, decode_chunk, head};
use crate::snapshot::staging::Staging;
use crate::snapshot::{RangeSnapshot, SnapshotData, SnapshotManager, has_space};

/// The receiver drops a snapshot after this long without a chunk of any snapshot from the same store. They all share
/// one queue, so a snapshot's own chunks may wait there for longer.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// It also drops one after this long without a chunk of its own: the sender has given up only this one.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The receiver keeps as much disk space free as it has received, up to this, for the compactions that may follow.
const SPARE_BYTES_MAX: usize = 256 << 20;
/// Why a replica refuses a second snapshot.
pub(crate) const STILL_INSTALLING: &str = "an earlier snapshot is still being installed";

/// A snapshot that is being received.
pub(crate) struct Arriving {
    /// As declared by the sender.
    is_large: bool,
    next: u32,
    head: Head,
    /// Parts of a body that is not complete yet.
    parts: BytesMut,
    /// The range's span in each column family, and the last key received there.
    spans: Vec<(Cf, KeyRange, Option<Bytes>)>,
    /// The rows that are not staged.
    batch: WriteBatch,
    /// The size of all complete bodies.
    bytes: usize,
    /// Where the rows go once they are too many for one batch.
    staging: Option<Staging>,
    /// When the last part arrived or was written, by the runtime clock.
    touched: Duration,
    /// The same, or when a chunk of another snapshot arrived from the same store.
    heard: Duration,
}

/// A whole snapshot, ready to be installed.
pub(crate) struct Complete {
    pub(crate) header: Bytes,
    pub(crate) applied: AppliedRecord,
    pub(crate) data: RangeSnapshot,
}

/// The result of receiving one chunk.
pub(crate) enum Taken {
    /// The offer is accepted, and needs a response.
    Accepted,
    Part,
    /// A flow control request. Respond when the receiver completes, or at once if there is none.
    Asked(Option<oneshot::Receiver<()>>),
    Whole(Box<Complete>),
}

impl SnapshotManager {
    /// Receives one chunk. The last one yields the snapshot.
    ///
    /// # Errors
    /// The reason for dropping the whole snapshot: a chunk is missing or damaged, a limit is reached, or the snapshot
    /// overlaps another local range.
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

    /// The bytes received so far, if a snapshot of `range` is arriving.
    pub(crate) fn received_bytes(&self, range: RangeId) -> Option<u64> {
        let arriving = self.arriving.lock();
        let of_range = arriving.iter().filter(|(key, _)| key.1 == range);
        of_range.map(|(_, state)| (state.bytes + state.parts.len()) as u64).max()
    }

    /// Drops the partial snapshots from `peer`, which will start over.
    pub(crate) fn drop_from(&self, peer: StoreId) {
        self.arriving.lock().retain(|(from, _), _| *from != peer);
    }

    /// Drops all partial snapshots at shutdown.
    pub(crate) fn clear(&self) {
        self.arriving.lock().clear();
    }

    /// Drops the snapshots whose sender was deposed, has died or has aborted.
    pub(crate) fn expire(&self, context: &StoreContext) {
        self.permits.expire(context.runtime.now());
        // The ticker must not wait: the lock is held while the file system reports its free space.
        let Some(mut arriving) = self.arriving.try_lock() else { return };
        let now = context.runtime.now();
        arriving.retain(|_, state| {
            // The sender waits while this node is still writing earlier chunks.
            if state.staging.as_ref().is_some_and(Staging::is_busy) {
                (state.touched, state.heard) = (now, now);
            }
            let heard =
                if mutant!("queued-snapshot-dropped") { state.touched } else { state.heard };
            now < heard + SILENCE_MAX && now < state.touched + IDLE_MAX
        });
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
        let now = replica.context().runtime.now();
        if flags & OFFER != 0 {
            let is_large = flags & LARGE != 0;
            let others = arriving.iter().filter(|(other, _)| **other != key);
            // A large snapshot may take hours, and must not block small ones.
            let alike = others.filter(|(_, it)| it.is_large == is_large).count();
            if alike >= self.received_max.load(Ordering::Relaxed) {
                return Err("too many concurrent snapshots");
            }
            let head = head(part).map_err(|_| "a damaged head")?;
            if replica.context().installations.contains(head.descriptor.id) {
                return Err(STILL_INSTALLING);
            }
            self.registry.check_overlap(&head.descriptor)?;
            arriving.insert(key, Arriving::new(head, is_large, now));
            return Ok(Taken::Accepted);
        }
        // Offers do not count. Those that are refused for lack of a slot would keep the slots taken.
        for (_, state) in arriving.iter_mut().filter(|(other, _)| other.0 == key.0) {
            state.heard = now;
        }
        let state = arriving.get_mut(&key).ok_or("a chunk without a head")?;
        let missing = state.next != number && !mutant!("snapshot-with-a-hole");
        let asks = flags & ASK != 0;
        if (state.head.call != message.call && !asks) || missing {
            return Err("a chunk is missing");
        }
        state.next = number + 1;
        state.touched = now;
        if asks {
            return Ok(Taken::Asked(state.staging.as_ref().map(Staging::written)));
        }
        if state.parts.len() + part.len() > SNAPSHOT_BODY_BYTES_MAX {
            return Err("a body exceeds the size limit");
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
    fn new(head: Head, is_large: bool, now: Duration) -> Self {
        let spans = data_spans(&head.descriptor).into_iter();
        let spans = spans.map(|(cf, span)| (cf, span, None)).collect();
        let (parts, batch) = (BytesMut::new(), WriteBatch::new());
        Self {
            is_large,
            next: 1,
            head,
            parts,
            spans,
            batch,
            bytes: 0,
            staging: None,
            touched: now,
            heard: now,
        }
    }

    /// Handles a complete body.
    fn body(&mut self, context: &StoreContext) -> Result<(), &'static str> {
        let body = std::mem::take(&mut self.parts).freeze();
        self.bytes += body.len();
        let puts = WriteBatch::decode(&mut Reader::new("snapshot chunk", body));
        let puts = puts.map_err(|_| "a damaged batch")?;
        if !puts.mutations.iter().all(|row| self.admit(row)) && !mutant!("snapshot-rows-unchecked")
        {
            return Err("a row is out of order, or outside of the range");
        }
        self.batch.append(puts);
        if self.staging.is_none() && context.options.is_staged(self.bytes) {
            self.staging = Staging::begin(context);
        }
        match &self.staging {
            Some(_) if !has_space(&*context.engine, self.bytes.min(SPARE_BYTES_MAX) as u64) => {
                Err("not enough disk space for it")
            }
            Some(staging) => staging.push(std::mem::take(&mut self.batch)),
            None if self.bytes as u64 > SNAPSHOT_LARGE_BYTES
                && context.options.is_staged(self.bytes) =>
            {
                Err("it is too large for memory, and the engine cannot ingest files")
            }
            None => Ok(()),
        }
    }

    /// Notes a row. False unless it is a put inside the range, after the previous one of its column family. A table
    /// file can hold no other, and a failure to write one would stop the node.
    fn admit(&mut self, row: &Mutation) -> bool {
        let Mutation::Put { cf, key, .. } = row else { return false };
        let Some((_, span, last)) = self.spans.iter_mut().find(|(of, ..)| of == cf) else {
            return false;
        };
        let ascends = last.replace(key.clone()).is_none_or(|last| last < key);
        ascends && span.contains(key) && key.len() <= KEY_STORED_BYTES_MAX
    }

    fn complete(self) -> Complete {
        let Head { header, applied, descriptor, .. } = self.head;
        let (merging, safe_point) = (applied.merging, applied.safe_point);
        let data = match self.staging {
            Some(staging) => SnapshotData::Staged(staging),
            None => SnapshotData::Received(self.batch),
        };
        let destroyed = applied.destroyed.clone();
        let data = RangeSnapshot { descriptor, merging, safe_point, destroyed, data };
        Complete { header, applied, data }
    }
}
