//! Sending a snapshot: the offer, the rate-limited chunks, and flow control.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cribwork_engine::EngineSnapshot;
use cribwork_transport::{Class, Message};

use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{
    Cf, Feature, KeyRange, RangeDescriptor, RangeId, ReplicaId, RuntimeExt, StoreId, WriteBatch,
};
use tokio::sync::oneshot;

use crate::context::StoreContext;
use crate::context::rate_limiter::RateLimiter;
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::format::kind;
use crate::format::records::AppliedRecord;
use crate::options::{
    SNAPSHOT_ASKED_BYTES, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_INSTALLED_BYTES_MIN, SNAPSHOT_LARGE_BYTES,
};
use crate::replica::Replica;
use crate::snapshot::chunk::{ASK, Head, LARGE, LAST, MORE, OFFER, encode_chunk, encode_head};
use crate::snapshot::{Counted, RangeSnapshot, SnapshotData, SnapshotManager};

/// How long a snapshot's receiver may take to respond. Installing a large snapshot gets extra time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause while the transport's bulk queue is full.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// Sends `snapshot` to `target` and returns the response.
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
    let _held = LogHeld::of(replica, target);
    let size = |(cf, span): &(Cf, KeyRange)| context.engine.approximate_size_bytes(*cf, span);
    let total_bytes = data_spans(&snapshot.descriptor).iter().map(size).sum::<u64>();
    // Do this before waiting for a permit, which may take long.
    replica.retention().raise_allowance(total_bytes);
    let (turns, size) = match total_bytes > SNAPSHOT_LARGE_BYTES {
        true => (&manager.large_permits, LARGE),
        false => (&manager.small_permits, 0),
    };
    let _permit = turns.acquire().await.map_err(|_| RaftError::Shutdown)?;
    let _counted = Counted::one_more(&context.metrics.snapshots_sending);
    let SnapshotData::Local(engine_snapshot) = snapshot.data else {
        return Err(refused("a received snapshot cannot be forwarded"));
    };
    let newest = mutant!(SnapshotAhead).then(|| replica.applied_record());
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
    let (offer, accepted) = context.rpcs.open(store, context.runtime.now());
    let asks_at = context.options.snapshot_unasked(context.has(Feature::StagedSnapshots));
    let mut outbox = Outbox {
        rate_limiter: &manager.rate_limiter,
        replica,
        target,
        store,
        call: offer,
        number: 0,
        bytes: 0,
        asks_at,
        asked: None,
        answer,
    };
    outbox.send_part(OFFER | size, &head).await?;
    if !accepted.await.is_ok_and(|answer| !answer.is_empty()) {
        return Err(refused("the snapshot was not accepted"));
    }
    outbox.call = call;
    replica.retention().note_snapshot_size(target, total_bytes);
    outbox.send_data(&engine_snapshot, &snapshot.descriptor).await?;
    outbox.send_part(LAST, &[]).await?;
    context.metrics.snapshots_sent.inc();
    let installs = Duration::from_secs(outbox.bytes / SNAPSHOT_INSTALLED_BYTES_MIN);
    match context.runtime.timeout(ANSWER_TIMEOUT + installs, &mut outbox.answer).await {
        Ok(Ok(bytes)) => Ok(bytes),
        _ => Err(refused("the receiver did not respond to the snapshot")),
    }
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
    rate_limiter: &'a RateLimiter,
    replica: &'a Arc<Replica>,
    target: ReplicaId,
    store: StoreId,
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
            if cf == Cf::Lock && mutant!(SnapshotWithoutLocks) {
                continue;
            }
            if descriptor.id == RangeId::PLACEMENT && mutant!(GroupWithoutTables) {
                continue;
            }
            let mut next = Some(span.start.clone());
            while let Some(from) = next {
                let (snapshot, span) = (snapshot.clone(), span.clone());
                let read = move || read_chunk(&*snapshot, &span, cf, &from);
                let (chunk, resume) = self.replica.context().runtime.blocking(read).await?;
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
        let replica = self.replica;
        let context = replica.context();
        let (call, answer) = context.rpcs.open_slow(self.store);
        let previous = self.asked.replace((OpenCall { context, call }, answer));
        let whole = std::mem::replace(&mut self.call, call);
        let asked = self.send_part(ASK, &[]).await;
        self.call = whole;
        asked?;
        let Some((_open, answer)) = previous else { return Ok(()) };
        match context.runtime.timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(yes)) if !yes.is_empty() => Ok(()),
            _ => {
                let (range, why) = (replica.range_id(), "the receiver cannot keep up".to_owned());
                Err(RaftError::Refused { range, why })
            }
        }
    }

    async fn send_part(&mut self, flags: u8, part: &[u8]) -> Result<(), RaftError> {
        let context = self.replica.context();
        let given_up = !matches!(self.answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        if given_up || strikes(Quirk::StopSnapshot) {
            // A response before the last part means that the receiver has aborted.
            let (range, why) =
                (self.replica.range_id(), "the receiver aborted the snapshot".to_owned());
            return Err(RaftError::Refused { range, why });
        }
        let wait = self.rate_limiter.take(context.runtime.now(), part.len());
        if !wait.is_zero() {
            context.runtime.sleep(wait).await;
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
            if context.send(self.store, Class::Bulk, message) {
                context.metrics.snapshot_bytes_sent.inc_by(part.len() as u64);
                self.replica.retention().note_snapshot_sent(self.target, part.len() as u64);
                return Ok(());
            }
            if !context.liveness.is_live(self.store) || context.is_stopping() {
                let (range, why) = (self.replica.range_id(), "the receiver is down".to_owned());
                return Err(RaftError::Refused { range, why });
            }
            context.runtime.sleep(FULL_PAUSE).await;
        }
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
