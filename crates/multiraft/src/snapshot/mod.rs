//! A range's data at one applied index, sent to a member that fell behind a purged log.
//!
//! Taking a snapshot reads metadata only: an engine snapshot holds the data still until it is sent.
//! It travels in chunks of puts, each with a checksum, on the transport's lowest class. The receiver
//! collects it in memory and installs it as ONE batch, so an interrupted one leaves nothing behind. One
//! that is too large for that waits in the store until it is whole ([`crate::snapshot::staging`]).

pub(crate) mod staging;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, EngineSnapshot};
use cribwork_transport::{Class, Message};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{
    Cf, CodecError, Feature, KeyRange, RangeDescriptor, RangeId, ReplicaId, RuntimeExt, StoreId,
    Timestamp, WriteBatch,
};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::oneshot;

use crate::apply::destroy;
use crate::apply::task::Done;
use crate::error::RaftError;
use crate::format::keys;
use crate::format::records::{AppliedRecord, Merging, ReplicaRecord};
use crate::options::{
    SNAPSHOT_ASKED_BYTES, SNAPSHOT_BODY_BYTES_MAX, SNAPSHOT_CHUNK_BYTES,
    SNAPSHOT_INSTALLED_BYTES_MIN, SNAPSHOTS_RECEIVED_MAX,
};
use crate::raft::kind;
use crate::replica::pending::Fate;
use crate::replica::progress::SnapshotProgress;
use crate::replica::{Replica, merge};
use crate::snapshot::staging::{Installation, Staging};
use crate::store::NodeShared;

/// How long the receiver of a snapshot may take to answer; to install a large one takes it longer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// A snapshot that brought nothing for this long is given up by its receiver.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Pause while the transport's bulk queue is full.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// A snapshot in openraft's hands.
pub(crate) struct RangeSnapshot {
    pub(crate) descriptor: RangeDescriptor,
    /// The merge that the range takes part in.
    pub(crate) merging: Option<Merging>,
    /// What may be missing in the data.
    pub(crate) safe_point: Timestamp,
    pub(crate) data: SnapshotData,
}

pub(crate) enum SnapshotData {
    /// Here, still in the engine.
    Local(Arc<dyn EngineSnapshot>),
    /// Received: puts, in the order of their families.
    Received(WriteBatch),
    /// Received, and too large for memory.
    Staged(Staging),
}

impl RangeSnapshot {
    /// Waits until what is staged is written, if anything is.
    pub(crate) fn kept(&self) -> impl Future<Output = Result<(), RaftError>> + Send + use<> {
        let written = match &self.data {
            SnapshotData::Staged(staging) => Some(staging.written()),
            SnapshotData::Local(_) | SnapshotData::Received(_) => None,
        };
        async move {
            match written {
                Some(written) => written.await.map_err(|_| RaftError::Shutdown),
                None => Ok(()),
            }
        }
    }
}

impl Replica {
    /// The range as of now: applied state and descriptor are read through the same engine snapshot
    /// as the data.
    pub(crate) fn take_snapshot(
        &self,
    ) -> Result<Option<(AppliedRecord, RangeSnapshot)>, RaftError> {
        let snapshot = self.shared().engine.snapshot();
        let range = self.range_id();
        let applied = snapshot.get(Cf::State, &keys::applied(range))?;
        let record = snapshot.get(Cf::State, &keys::replica(range))?;
        let (Some(applied), Some(record)) = (applied, record) else {
            return Ok(None);
        };
        let (applied, record) = (AppliedRecord::decode(applied)?, ReplicaRecord::decode(record)?);
        if !record.initialised || applied.position.is_none() {
            return Ok(None);
        }
        let data = SnapshotData::Local(snapshot);
        let (merging, safe_point) = (applied.merging, applied.safe_point);
        let descriptor = record.descriptor;
        Ok(Some((applied, RangeSnapshot { descriptor, merging, safe_point, data })))
    }
}

/// This message ends the snapshot.
const LAST: u8 = 1;
/// The body goes on in the next message.
const MORE: u8 = 2;
/// The head, which is answered by itself.
const OFFER: u8 = 4;
/// No data: a question, answered by itself once everything before it is out of the receiver's memory.
const ASK: u8 = 8;
/// Of an offer: too large for memory, as far as its sender knows. Older builds neither say so nor look.
const LARGE: u8 = 16;

/// One message of a snapshot: `number u32, flags u8, crc u32, part of a body`. The first message is
/// the head, each other body a batch of puts; a body larger than a message travels in parts.
fn encode_chunk(number: u32, flags: u8, part: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(9 + part.len());
    out.put_u32(number);
    out.put_u8(flags);
    out.put_u32(crc32c::crc32c(part));
    out.put_slice(part);
    out.freeze()
}

fn decode_chunk(bytes: Bytes) -> Result<(u32, u8, Bytes), CodecError> {
    let mut reader = Reader::new("snapshot chunk", bytes);
    let (number, flags, sum) = (reader.u32()?, reader.u8()?, reader.u32()?);
    let body = reader.clone().rest();
    match crc32c::crc32c(&body) == sum {
        true => Ok((number, flags, body)),
        false => Err(reader.malformed("checksum does not match")),
    }
}

/// Sends `snapshot` to `target` and returns its answer.
pub(crate) async fn send(
    replica: &Arc<Replica>,
    target: ReplicaId,
    store: StoreId,
    header: Bytes,
    applied: &AppliedRecord,
    snapshot: RangeSnapshot,
) -> Result<Bytes, RaftError> {
    let shared = replica.shared();
    let range = replica.range_id();
    let _held = LogHeld::of(replica, target);
    let size = |(cf, span): &(Cf, KeyRange)| shared.engine.approximate_size_bytes(*cf, span);
    let total_bytes = parts(&snapshot.descriptor).iter().map(size).sum::<u64>();
    // Before it waits for its turn, which may take long.
    replica.log_room.fetch_max(total_bytes, Ordering::Relaxed);
    let (turns, size) = match total_bytes > shared.options.snapshot_memory_bytes_max as u64 {
        true => (&shared.large_snapshots_sent, LARGE),
        false => (&shared.snapshots_sent, 0),
    };
    let _permit = turns.acquire().await.map_err(|_| RaftError::Shutdown)?;
    let _counted = Counted::one_more(&shared.metrics.snapshots_sending);
    let SnapshotData::Local(engine_snapshot) = snapshot.data else {
        return Err(RaftError::Refused { range, why: "a received snapshot is not sent on".into() });
    };
    let newest = has(Bug::SnapshotAhead).then(|| replica.applied_record());
    let applied = newest.as_ref().unwrap_or(applied);
    let (call, answer) = shared.calls.open_slow(store);
    let _open = OpenCall { shared, call };
    let mut head = BytesMut::new();
    head.put_u64(call);
    put_bytes(&mut head, &header);
    // Raft's own description of a snapshot knows nothing of merges and safe points.
    let (merging, safe_point) = (snapshot.merging, snapshot.safe_point);
    let applied = AppliedRecord { merging, safe_point, ..applied.clone() };
    put_bytes(&mut head, &applied.encode());
    put_bytes(&mut head, &snapshot.descriptor.encode());
    // The offer goes first, alone: nothing is sent to a member that is gone or refuses.
    let (offer, accepted) = shared.calls.open(store, shared.runtime.now());
    let asks_at = shared.options.snapshot_unasked(shared.has(Feature::StagedSnapshots));
    let mut outbox =
        Outbox { replica, target, store, call: offer, number: 0, bytes: 0, asks_at, answer };
    outbox.send_part(OFFER | size, &head).await?;
    if !accepted.await.is_ok_and(|answer| !answer.is_empty()) {
        return Err(RaftError::Refused { range, why: "the snapshot was not accepted".into() });
    }
    outbox.call = call;
    replica.progress.lock().entry(target).or_default().total_bytes = total_bytes;
    outbox.send_data(engine_snapshot.as_ref(), &snapshot.descriptor).await?;
    outbox.send_part(LAST, &[]).await?;
    shared.metrics.snapshots_sent.inc();
    let installs = Duration::from_secs(outbox.bytes / SNAPSHOT_INSTALLED_BYTES_MIN);
    match shared.runtime.timeout(ANSWER_TIMEOUT + installs, &mut outbox.answer).await {
        Ok(Ok(bytes)) => Ok(bytes),
        _ => Err(RaftError::Refused { range, why: "the snapshot was not answered".into() }),
    }
}

/// One more, for as long as it lives.
pub(crate) struct Counted<'a>(&'a Gauge);

impl<'a> Counted<'a> {
    pub(crate) fn one_more(gauge: &'a Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Keeps the log behind a snapshot from being cut while it is sent to a member, and tells how far that is.
struct LogHeld<'a>(&'a Replica, ReplicaId);

impl<'a> LogHeld<'a> {
    fn of(replica: &'a Replica, target: ReplicaId) -> Self {
        replica.sending.fetch_add(1, Ordering::Relaxed);
        replica.progress.lock().insert(target, SnapshotProgress::default());
        Self(replica, target)
    }
}

impl Drop for LogHeld<'_> {
    fn drop(&mut self) {
        self.0.sending.fetch_sub(1, Ordering::Relaxed);
        self.0.progress.lock().remove(&self.1);
    }
}

/// Forgets a call whose caller is gone.
struct OpenCall<'a> {
    shared: &'a NodeShared,
    call: u64,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.shared.calls.drop_call(self.call);
    }
}

struct Outbox<'a> {
    replica: &'a Arc<Replica>,
    target: ReplicaId,
    store: StoreId,
    call: u64,
    number: u32,
    /// Sent so far.
    bytes: u64,
    /// How many of them have to be sent before the receiver is asked whether it keeps up.
    asks_at: u64,
    /// To the whole.
    answer: oneshot::Receiver<Bytes>,
}

impl Outbox<'_> {
    async fn send_data(
        &mut self,
        snapshot: &dyn EngineSnapshot,
        descriptor: &RangeDescriptor,
    ) -> Result<(), RaftError> {
        for (cf, span) in parts(descriptor) {
            if cf == Cf::Lock && has(Bug::SnapshotWithoutLocks)
                || cf == Cf::Meta && has(Bug::GroupWithoutTables)
            {
                continue;
            }
            let mut next = Some(span.start.clone());
            while let Some(from) = next {
                let (chunk, resume) = read_chunk(snapshot, &span, cf, &from)?;
                next = resume;
                if !chunk.is_empty() {
                    let mut body = BytesMut::new();
                    chunk.encode_into(&mut body);
                    self.send_body(&body).await?;
                    self.wait_for_receiver().await?;
                }
            }
        }
        Ok(())
    }

    async fn send_body(&mut self, body: &[u8]) -> Result<(), RaftError> {
        let mut parts = body.chunks(SNAPSHOT_CHUNK_BYTES).peekable();
        while let Some(part) = parts.next() {
            let flags = if parts.peek().is_some() { MORE } else { 0 };
            self.send_part(flags, part).await?;
        }
        Ok(())
    }

    /// A receiver writes a large snapshot to its store as it comes, which may take longer than to send it.
    async fn wait_for_receiver(&mut self) -> Result<(), RaftError> {
        if self.bytes < self.asks_at {
            return Ok(());
        }
        self.asks_at = self.bytes + SNAPSHOT_ASKED_BYTES;
        let replica = self.replica;
        let shared = replica.shared();
        let (call, answer) = shared.calls.open_slow(self.store);
        let _open = OpenCall { shared, call };
        let whole = std::mem::replace(&mut self.call, call);
        let asked = self.send_part(ASK, &[]).await;
        self.call = whole;
        asked?;
        match shared.runtime.timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(yes)) if !yes.is_empty() => Ok(()),
            _ => {
                let (range, why) = (replica.range_id(), "the receiver does not keep up".to_owned());
                Err(RaftError::Refused { range, why })
            }
        }
    }

    async fn send_part(&mut self, flags: u8, part: &[u8]) -> Result<(), RaftError> {
        let shared = self.replica.shared();
        let given_up = !matches!(self.answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        if given_up || strikes(Quirk::StopSnapshot) {
            // Before the last part, an answer means that the receiver has given it up.
            let (range, why) = (self.replica.range_id(), "the receiver gave it up".to_owned());
            return Err(RaftError::Refused { range, why });
        }
        let wait = shared.snapshot_pace.take(shared.runtime.now(), part.len());
        if !wait.is_zero() {
            shared.runtime.sleep(wait).await;
        }
        let payload = encode_chunk(self.number, flags, part);
        self.number += 1;
        self.bytes += part.len() as u64;
        if strikes(Quirk::LosePart) {
            return Ok(());
        }
        loop {
            let message = Message {
                range: self.replica.range_id(),
                from: self.replica.replica_id(),
                to: self.target,
                kind: kind::SNAPSHOT,
                call: self.call,
                payload: payload.clone(),
            };
            if shared.send(self.store, Class::Bulk, message) {
                shared.metrics.snapshot_bytes_sent.inc_by(part.len() as u64);
                let mut progress = self.replica.progress.lock();
                progress.entry(self.target).or_default().sent_bytes += part.len() as u64;
                return Ok(());
            }
            if !shared.liveness.is_live(self.store) || shared.is_stopping() {
                let (range, why) = (self.replica.range_id(), "the peer is gone".to_owned());
                return Err(RaftError::Refused { range, why });
            }
            shared.runtime.sleep(FULL_PAUSE).await;
        }
    }
}

/// What belongs to a range: its span in each data family, or the whole `meta` family for the
/// placement group.
pub(crate) fn parts(descriptor: &RangeDescriptor) -> Vec<(Cf, KeyRange)> {
    match descriptor.id {
        RangeId::PLACEMENT => vec![(Cf::Meta, KeyRange::all())],
        _ => Cf::DATA.iter().map(|cf| (*cf, descriptor.span.clone())).collect(),
    }
}

type Chunk = (WriteBatch, Option<Bytes>);

/// Puts of `cf` from key `from` on, and where to go on if they are not all.
fn read_chunk(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    cf: Cf,
    from: &Bytes,
) -> Result<Chunk, RaftError> {
    let span = KeyRange { start: from.clone(), end: span.end.clone() };
    let mut cursor = snapshot.cursor(cf, &span);
    let (mut batch, mut bytes) = (WriteBatch::new(), 0);
    let mut found = cursor.seek_to_first()?;
    while found {
        if bytes >= SNAPSHOT_CHUNK_BYTES {
            return Ok((batch, Some(Bytes::copy_from_slice(cursor.key()))));
        }
        let key = Bytes::copy_from_slice(cursor.key());
        let value = Bytes::copy_from_slice(cursor.value());
        bytes += key.len() + value.len();
        batch.put(cf, key, value);
        found = cursor.next()?;
    }
    Ok((batch, None))
}

/// Everything that arrived of one snapshot.
struct Arriving {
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

struct Head {
    /// Under which the chunks come and the whole is answered.
    call: u64,
    header: Bytes,
    applied: AppliedRecord,
    descriptor: RangeDescriptor,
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

/// Snapshots on their way in, at most [`SNAPSHOTS_RECEIVED_MAX`] small ones, and as many large ones.
#[derive(Default)]
pub(crate) struct Incoming {
    arriving: Mutex<HashMap<(StoreId, RangeId), Arriving>>,
}

impl Incoming {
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
        let metrics = &replica.shared().metrics;
        metrics.snapshot_bytes_received.inc_by(message.payload.len() as u64);
        let mut arriving = self.arriving.lock();
        let taken = Self::chunk(&mut arriving, key, message, replica);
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
    pub(crate) fn expire(&self, shared: &NodeShared) {
        let now = shared.runtime.now();
        let mut arriving = self.arriving.lock();
        // While this node is busy with what came, its sender waits.
        let is_busy = |state: &Arriving| state.staging.as_ref().is_some_and(Staging::is_busy);
        arriving.retain(|_, state| now.saturating_sub(state.touched) < IDLE_MAX || is_busy(state));
        shared.metrics.snapshots_receiving.set(arriving.len() as i64);
    }

    fn chunk(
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
            if replica.shared().is_installing(head.descriptor.id) {
                return Err("an earlier one is being installed");
            }
            replica.shared().check_overlap(&head.descriptor)?;
            arriving.insert(key, Arriving::new(head, is_large, replica.shared().runtime.now()));
            return Ok(Taken::Accepted);
        }
        let state = arriving.get_mut(&key).ok_or("a chunk without a head")?;
        let missing = state.next != number && !has(Bug::SnapshotWithAHole);
        let asks = flags & ASK != 0;
        if (state.head.call != message.call && !asks) || missing {
            return Err("a chunk is missing");
        }
        state.next = number + 1;
        state.touched = replica.shared().runtime.now();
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
            state.body(replica.shared())?;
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
    fn body(&mut self, shared: &Arc<NodeShared>) -> Result<(), &'static str> {
        let body = std::mem::take(&mut self.parts).freeze();
        let mut reader = Reader::new("snapshot chunk", body.clone());
        let puts = WriteBatch::decode(&mut reader).map_err(|_| "a damaged batch")?;
        self.bytes += body.len();
        if let Some(staging) = &self.staging {
            // All of it is written once more when it is brought into place, and there is no way back then.
            if !has_room(shared.engine.as_ref(), self.bytes as u64) {
                return Err("the disk has no room for it twice");
            }
            return staging.push(body);
        }
        self.bodies.push(body);
        self.batch.append(puts);
        // At once, or the large ones would take as much memory again as the small ones.
        if self.is_large || shared.options.is_staged(self.bytes) {
            let staging = self.staging.insert(Staging::begin(shared));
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

/// True if the disk takes so many bytes more, and what compactions write meanwhile. A write that fails for want of
/// room stops the node.
pub(crate) fn has_room(engine: &dyn Engine, bytes: u64) -> bool {
    let space = engine.disk_space();
    space.capacity_bytes == 0 || bytes <= space.available_bytes / 5 * 4
}

fn head(body: Bytes) -> Result<Head, CodecError> {
    let mut reader = Reader::new("snapshot head", body);
    let (call, header) = (reader.u64()?, reader.bytes()?);
    let applied = AppliedRecord::decode(reader.bytes()?)?;
    let descriptor = RangeDescriptor::decode(reader.bytes()?)?;
    reader.finish()?;
    Ok(Head { call, header, applied, descriptor })
}

/// Replaces what this store holds of the range; `done` hears of it. Called by the apply task only, which
/// does not wait for the data of a large snapshot.
pub(crate) fn install(
    shared: &Arc<NodeShared>,
    replica: &Arc<Replica>,
    applied: AppliedRecord,
    snapshot: RangeSnapshot,
    done: Done,
) {
    let ended = match replace(shared, replica, applied, snapshot) {
        Ok(Some(installation)) => return staging::bring_in(replica, installation, done),
        Ok(None) => Ok(()),
        Err(error) => Err(error),
    };
    let _ = done.send(ended);
}

/// The data of a large snapshot is in place. Called by the apply task only.
pub(crate) fn end_installation(
    shared: &Arc<NodeShared>,
    replica: &Arc<Replica>,
    installation: Installation,
) -> Result<(), RaftError> {
    let mut batch = WriteBatch::new();
    installation.end(&mut batch);
    let written = shared.engine.write(&batch);
    if written.is_ok() {
        publish(shared, replica, installation);
    }
    replica.installation_ended(written.is_ok());
    Ok(written?)
}

fn may_replace(
    shared: &NodeShared,
    replica: &Arc<Replica>,
    descriptor: &RangeDescriptor,
) -> Result<(), RaftError> {
    let range = replica.range_id();
    let refuse = |why: &str| RaftError::Refused { range, why: why.to_owned() };
    if descriptor.epoch.is_behind(&replica.descriptor().epoch) {
        return Err(refuse("the snapshot is older than the replica"));
    }
    if descriptor.replica(replica.replica_id()).is_none() {
        return Err(refuse("the snapshot is from before this replica was a member"));
    }
    shared.check_overlap(descriptor).map_err(refuse)?;
    if shared.replica(range).is_none_or(|current| !Arc::ptr_eq(&current, replica)) {
        return Err(refuse("the replica was replaced by the range's own beginning"));
    }
    Ok(())
}

/// Writes the snapshot, all of it in one batch if it is in memory. Else only what was there goes, and the
/// rest is to be done.
fn replace(
    shared: &Arc<NodeShared>,
    replica: &Arc<Replica>,
    applied: AppliedRecord,
    snapshot: RangeSnapshot,
) -> Result<Option<Installation>, RaftError> {
    let (range, old) = (replica.range_id(), replica.descriptor());
    let RangeSnapshot { descriptor, merging, safe_point, data } = snapshot;
    may_replace(shared, replica, &descriptor)?;
    let mut batch = WriteBatch::new();
    let mut replaced = if replica.is_initialised() { parts(&old) } else { Vec::new() };
    let absorbed = shared.merged_into(&descriptor);
    // What was merged may have been split since, elsewhere than here.
    replaced.extend(absorbed.iter().flat_map(|source| parts(&source.descriptor())));
    for (cf, span) in replaced.into_iter().chain(parts(&descriptor)) {
        if !has(Bug::SnapshotOverOldData) {
            batch.delete_range(cf, span);
        }
    }
    for source in &absorbed {
        destroy::bury(&mut batch, source.range_id(), source.replica_id());
    }
    let mut applied = AppliedRecord { merging, safe_point, ..applied };
    if has(Bug::SnapshotKeepsMembers) && replica.is_initialised() {
        applied.members = replica.applied_record().members;
    }
    replica.note_safe_point(&applied);
    let record = ReplicaRecord { id: replica.replica_id(), initialised: true, descriptor };
    let (installation, is_whole) = match data {
        SnapshotData::Local(_) => return Ok(None),
        SnapshotData::Received(puts) => {
            batch.append(puts);
            let installation = Installation::at_once(record, applied);
            installation.end(&mut batch);
            (installation, true)
        }
        SnapshotData::Staged(staging) => {
            let installation = Installation::of(&staging, record, applied);
            installation.begin(&mut batch, &old);
            (installation, false)
        }
    };
    shared.engine.write(&batch)?;
    absorbed.iter().for_each(|source| merge::let_go(shared, source, range));
    let rest = match is_whole {
        true => {
            publish(shared, replica, installation);
            None
        }
        false => {
            replica.installation_began(&installation.record.descriptor);
            Some(installation)
        }
    };
    // Who has not applied all before the freeze knows nothing of what it has proposed.
    let lost = || Fate::Lost("a snapshot of the range that absorbed this one");
    absorbed.iter().for_each(|source| source.end_absorbed(lost()));
    Ok(rest)
}

/// Shows the world what was installed.
fn publish(shared: &Arc<NodeShared>, replica: &Arc<Replica>, installation: Installation) {
    let Installation { record, applied, .. } = installation;
    shared.metrics.snapshots_installed.inc();
    if let Some(at) = applied.position {
        replica.fates.lose(at.term, "a snapshot replaced the log");
    }
    let descriptor = Arc::new(record.descriptor);
    if replica.range_id() != RangeId::PLACEMENT {
        shared.map.write().insert(descriptor.clone());
    }
    replica.publish(applied, Some(descriptor));
    shared.observer.range_changed(replica.descriptor());
}
