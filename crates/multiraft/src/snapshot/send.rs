//! Sending a snapshot: the offer, the rate-limited chunks, and flow control.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cribwork_engine::EngineSnapshot;
use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::pacer::Pacer;
use cribwork_types::quirk::{Quirk, fires, strikes};
use cribwork_types::scale::scaled;
use cribwork_types::{
    Cf, Feature, KeyRange, RangeDescriptor, RangeId, ReplicaId, RuntimeExt, StoreId, WriteBatch,
};
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Mutex, OwnedSemaphorePermit, oneshot};

use crate::context::StoreContext;
use crate::context::pending_rpcs::CALL_TIMEOUT;
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::format::kind;
use crate::format::records::AppliedRecord;
use crate::options::{
    SNAPSHOT_ASKED_BYTES, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_INSTALLED_BYTES_MIN, SNAPSHOT_LARGE_BYTES,
};
use crate::replica::Replica;
use crate::snapshot::chunk::{ASK, Head, LARGE, LAST, MORE, OFFER, encode_chunk, encode_head};
use crate::snapshot::recipient::{Recipient, While};
use crate::snapshot::{Counted, RangeSnapshot, SnapshotData, SnapshotManager};

/// How long a snapshot's receiver may take to respond. Installing a large snapshot gets extra time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a snapshot is kept while it waits for a permit.
pub(super) const QUEUED_MAX: Duration = Duration::from_secs(30);

/// Pause while the link has no room for a chunk.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// Why a snapshot is not offered.
const NOT_READY: &str = "the receiver is down, or one of the two stores has withdrawn";

/// Sends `snapshot` to `target` and returns the response. If the target is not ready, waits until it is, and then
/// fails, so that Raft takes a newer snapshot.
pub(crate) async fn send(
    manager: &SnapshotManager,
    replica: &Arc<Replica>,
    target: ReplicaId,
    store: StoreId,
    header: Bytes,
    applied: &AppliedRecord,
    snapshot: RangeSnapshot,
) -> Result<Bytes, RaftError> {
    let context = replica.context();
    let refused = |why: &str| RaftError::Refused { range: replica.range_id(), why: why.into() };
    let to = Recipient { leader: replica, id: target, store };
    if !to.is_ready() {
        // It would keep the engine from dropping old versions.
        drop(snapshot);
        to.until_ready().await;
        return Err(refused(NOT_READY));
    }
    let _held = LogHeld::of(replica, target);
    let total_bytes = estimate_size(context, &snapshot.descriptor).await;
    // Do this before waiting for a permit, which may take long.
    replica.retention().raise_allowance(total_bytes);
    let is_large = total_bytes > scaled(SNAPSHOT_LARGE_BYTES);
    let (_permit, snapshot) =
        wait_for_turn(manager, to, is_large, snapshot).await.map_err(refused)?;
    let _counted = Counted::one_more(&context.metrics.snapshots_sending);
    let SnapshotData::Local(engine_snapshot) = snapshot.data else {
        return Err(refused("a received snapshot cannot be forwarded"));
    };
    let newest = mutant!("snapshot-ahead").then(|| replica.applied_record());
    let applied = newest.as_ref().unwrap_or(applied);
    let (call, answer) = context.rpcs.open_slow(store);
    let _open = OpenCall { context, call };

    // openraft's snapshot metadata has no merge state, safe point or destroyed history.
    let (merging, safe_point) = (snapshot.merging, snapshot.safe_point);
    let destroyed = snapshot.destroyed.clone();
    let applied = AppliedRecord { merging, safe_point, destroyed, ..applied.clone() };
    let head =
        encode_head(&Head { call, header, applied, descriptor: snapshot.descriptor.clone() });
    // Send the offer alone first, so that no data goes to a member that is down or refuses.
    let (offer, accepted) = context.rpcs.open_slow(store);
    let _offered = OpenCall { context, call: offer };
    let asks_at = context.options.snapshot_unasked(context.has(Feature::StagedSnapshots));
    let link = manager.links.lock().entry(store).or_default().clone();
    let mut outbox = Outbox {
        pacer: &manager.pacer,
        link,
        to,
        call: offer,
        number: 0,
        bytes: 0,
        asks_at,
        asked: None,
        answer,
    };
    outbox.send_part(if is_large { OFFER | LARGE } else { OFFER }, &head).await?;
    if to.response(While::Ready, CALL_TIMEOUT, accepted).await.is_none() {
        return Err(refused("the snapshot was not accepted"));
    }
    outbox.call = call;
    replica.retention().note_snapshot_size(target, total_bytes);
    outbox.send_data(&engine_snapshot, &snapshot.descriptor).await?;
    outbox.send_part(LAST, &[]).await?;
    context.metrics.snapshots_sent.inc();
    let limit = ANSWER_TIMEOUT + Duration::from_secs(outbox.bytes / SNAPSHOT_INSTALLED_BYTES_MIN);
    // A receiver that has withdrawn still installs what it has. Giving up would send it all again.
    let response = to.response(While::Heard, limit, &mut outbox.answer).await;
    response.ok_or_else(|| refused("the receiver did not install the snapshot"))
}

/// The stored size of a range. The engine walks its memtables for that, and may read the indexes of its files.
async fn estimate_size(context: &StoreContext, descriptor: &RangeDescriptor) -> u64 {
    let (engine, spans) = (context.engine.clone(), data_spans(descriptor));
    let size = move || {
        spans.iter().map(|(cf, span)| engine.approximate_size_bytes(*cf, span)).sum::<u64>()
    };
    context.runtime.blocking(size).await
}

/// Waits for a permit to send `snapshot`. After a long wait it fails, and reserves the permit for a newer one.
async fn wait_for_turn(
    manager: &SnapshotManager,
    to: Recipient<'_>,
    is_large: bool,
    snapshot: RangeSnapshot,
) -> Result<(OwnedSemaphorePermit, RangeSnapshot), &'static str> {
    let limit = if fires("long-snapshot-queue", 1) { Duration::ZERO } else { QUEUED_MAX };
    let mut queued = pin!(manager.permits.acquire(to, is_large));
    tokio::select! {
        biased;
        permit = &mut queued => return Ok((permit.ok_or(NOT_READY)?, snapshot)),
        () = to.leader.context().runtime.sleep(limit) => drop(snapshot),
    }
    manager.permits.reserve(to, queued.await.ok_or(NOT_READY)?);
    Err("a newer snapshot takes its turn")
}

/// Holds back log compaction, and tracks progress, while a snapshot is sent to a member.
struct LogHeld<'a>(&'a Replica, ReplicaId);

impl<'a> LogHeld<'a> {
    fn of(replica: &'a Replica, target: ReplicaId) -> Self {
        replica.retention().begin_snapshot(target);
        Self(replica, target)
    }
}

impl Drop for LogHeld<'_> {
    fn drop(&mut self) {
        self.0.retention().end_snapshot(self.1);
    }
}

/// Cancels a pending RPC when it is dropped.
struct OpenCall<'a> {
    context: &'a StoreContext,
    call: u64,
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.context.rpcs.drop_call(self.call);
    }
}

struct Outbox<'a> {
    pacer: &'a Pacer,
    /// Held while a part waits for room on the link.
    link: Arc<Mutex<()>>,
    to: Recipient<'a>,
    call: u64,
    number: u32,
    /// Bytes sent so far.
    bytes: u64,
    /// The value of `bytes` at which the next flow control request is sent.
    asks_at: u64,
    /// The last flow control request, and its response.
    asked: Option<(OpenCall<'a>, oneshot::Receiver<Bytes>)>,
    /// The response to the whole snapshot.
    answer: oneshot::Receiver<Bytes>,
}

impl Outbox<'_> {
    async fn send_data(
        &mut self,
        snapshot: &Arc<dyn EngineSnapshot>,
        descriptor: &RangeDescriptor,
    ) -> Result<(), RaftError> {
        for (cf, span) in data_spans(descriptor) {
            if cf == Cf::Lock && mutant!("snapshot-without-locks") {
                continue;
            }
            if descriptor.id == RangeId::PLACEMENT && mutant!("group-without-tables") {
                continue;
            }
            let mut next = Some(span.start.clone());
            while let Some(from) = next {
                let (snapshot, span) = (snapshot.clone(), span.clone());
                let read = move || read_chunk(&*snapshot, &span, cf, &from);
                let (chunk, resume) = self.to.leader.context().runtime.blocking(read).await?;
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

    /// Flow control: the receiver writes a snapshot to its disk as it arrives, which may be slower than sending it. The
    /// sender waits for the response to its previous request, so that data flows during each round trip.
    async fn wait_for_receiver(&mut self) -> Result<(), RaftError> {
        if self.bytes < self.asks_at {
            return Ok(());
        }
        self.asks_at = self.bytes + SNAPSHOT_ASKED_BYTES;
        let to = self.to;
        let context = to.leader.context();
        let (call, answer) = context.rpcs.open_slow(to.store);
        let previous = self.asked.replace((OpenCall { context, call }, answer));
        let whole = std::mem::replace(&mut self.call, call);
        let asked = self.send_part(ASK, &[]).await;
        self.call = whole;
        asked?;
        let Some((_open, answer)) = previous else { return Ok(()) };
        match to.response(While::Ready, ANSWER_TIMEOUT, answer).await {
            Some(_) => Ok(()),
            None => Err(self.refused("the receiver cannot keep up")),
        }
    }

    async fn send_part(&mut self, flags: u8, part: &[u8]) -> Result<(), RaftError> {
        let to = self.to;
        let context = to.leader.context();
        if strikes(Quirk::StopSnapshot) {
            return Err(self.refused("the simulator stopped the snapshot"));
        }
        let wait = self.pacer.take(context.runtime.now(), part.len() as u64);
        if !wait.is_zero() {
            context.runtime.sleep(wait).await;
        }
        let payload = encode_chunk(self.number, flags, part);
        self.number += 1;
        self.bytes += part.len() as u64;
        if strikes(Quirk::LosePart) {
            return Ok(());
        }
        let (range, from) = (to.leader.range_id(), to.leader.replica_id());
        let message =
            Message { range, from, to: to.id, kind: kind::SNAPSHOT, call: self.call, payload };
        let queued = to.watch(While::Heard, self.queue(message)).await;
        queued.unwrap_or(Err("the receiver is down")).map_err(|why| self.refused(why))?;
        context.metrics.snapshot_bytes_sent.inc_by(part.len() as u64);
        to.leader.retention().note_snapshot_sent(to.id, part.len() as u64);
        Ok(())
    }

    /// Queues `message` once the link has room for it. A longer queue would delay the chunks of other snapshots, and
    /// would still be sent after the receiver has given up.
    async fn queue(&mut self, message: Message) -> Result<(), &'static str> {
        let to = self.to;
        let context = to.leader.context();
        let _turn = self.link.lock().await;
        // A response before the last part means that the receiver has given up, and an error that the link broke.
        while matches!(self.answer.try_recv(), Err(TryRecvError::Empty)) {
            let must_wait = context.send_progress(to.store).is_some_and(|it| it.is_backlogged())
                && !mutant!("snapshot-fills-queue");
            if !must_wait && context.send(to.store, Class::Bulk, message.clone()) {
                return Ok(());
            }
            context.runtime.sleep(FULL_PAUSE).await;
        }
        Err("the receiver aborted the snapshot")
    }

    fn refused(&self, why: &str) -> RaftError {
        RaftError::Refused { range: self.to.leader.range_id(), why: why.to_owned() }
    }
}

type Chunk = (WriteBatch, Option<Bytes>);

/// Reads a chunk of puts from `cf`, starting at key `from`. Also returns the next key, if more rows follow.
fn read_chunk(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    cf: Cf,
    from: &Bytes,
) -> Result<Chunk, RaftError> {
    let span = KeyRange { start: from.clone(), end: span.end.clone() };
    let mut cursor = snapshot.uncached_cursor(cf, &span);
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
