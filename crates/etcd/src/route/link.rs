//! [`Link`]: one stream that carries the small calls to another store, in batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_namespace::{Answer, Failure, to_wire};
use cribwork_proto::etcd::cribwork::relay::relay_client::RelayClient;
use cribwork_proto::etcd::cribwork::relay::{
    AnswerResponse, Call, CallBatch, Intervals, answer_response,
};
use cribwork_proto::is_planned_stop;
use cribwork_types::{RuntimeExt, StoreId, mutant};
use futures::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Channel;

use super::{CALL_TIMEOUT, Operation};
use crate::errors::{no_leader, unexpected};
use crate::parts::EtcdParts;

/// Maximum number of calls that wait to be sent.
const QUEUED_MAX: usize = 16 * 1024;
/// A batch ends at this size.
const BATCH_BYTES: usize = 1 << 20;
/// How long the other store may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// A stream whose calls have had no answer for this long takes no further ones, among near nodes. After a partition,
/// TCP may wait for many seconds before it sends again, and a lease's holder cannot wait that long.
const SILENCE_MAX: Duration = Duration::from_secs(1);

type Done = oneshot::Sender<Result<Answer, Failure>>;
/// The calls that were sent and not answered, by id; `None` once the stream has ended.
type Pending = Arc<Mutex<Option<BTreeMap<u64, Done>>>>;

pub(super) fn encode(parts: &EtcdParts, operation: &Operation) -> Call {
    let (lease_keys, allowance) = (operation.lease_keys.as_ref(), &operation.allowance);
    let time_left = allowance.deadline.map(|it| it.saturating_sub(parts.runtime.now()));
    Call {
        id: 0,
        cluster_id: parts.cluster.get(),
        namespace: operation.name.as_str().to_owned(),
        request: Some(operation.request.clone()),
        accounts_version: operation.accounts,
        reply_bytes_max: allowance.memory.as_ref().and_then(|it| it.room()),
        timeout_ms: time_left.map(|it| it.as_micros().div_ceil(1000) as u64),
        lease_keys: lease_keys.map(|it| Intervals { intervals: it.iter().map(to_wire).collect() }),
    }
}

pub(super) fn decode(response: AnswerResponse) -> Result<Answer, Failure> {
    match response.answer {
        Some(answer_response::Answer::Done(answer)) => Ok(answer),
        Some(answer_response::Answer::Failed(failure)) => Err(failure.into()),
        None => Err(unexpected()),
    }
}

pub(super) async fn connect(
    parts: &EtcdParts,
    store: StoreId,
) -> Result<RelayClient<Channel>, Failure> {
    let info = parts.addresses.get(store).ok_or_else(|| no_leader("its address is not known"))?;
    let channel = parts.peers.channel(&info.address).await.map_err(no_leader)?;
    // The leader limits the size of its answers.
    Ok(RelayClient::new(channel).max_decoding_message_size(usize::MAX))
}

/// A call that has not been sent. If it is dropped, its caller learns that it has had no effect.
struct Queued(Option<(Call, Done)>);

impl Drop for Queued {
    fn drop(&mut self) {
        if let Some((_, done)) = self.0.take() {
            drop(done.send(Err(no_leader("the leader cannot be reached"))));
        }
    }
}

/// Dropping it ends the stream.
pub(super) struct Link {
    queue: mpsc::Sender<Queued>,
    /// Closed when the stream's task has ended.
    running: oneshot::Sender<()>,
    /// The connector's generation before the stream was opened.
    generation: u64,
    pending: Pending,
    /// When the last answer came, or when a call was queued while none was pending.
    heard_at: Arc<Mutex<Duration>>,
}

impl Link {
    pub(super) fn open(parts: &Arc<EtcdParts>, store: StoreId) -> Self {
        let generation = (parts.generation)();
        let ((queue, queued), (running, dropped)) = (mpsc::channel(QUEUED_MAX), oneshot::channel());
        let task_parts = parts.clone();
        let pending = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let heard_at = Arc::new(Mutex::new(parts.runtime.now()));
        let link = Self {
            queue,
            running,
            generation,
            pending: pending.clone(),
            heard_at: heard_at.clone(),
        };
        parts.spawn(async move {
            tokio::select! {
                biased;
                _ = exchange(&task_parts, store, queued, &pending, &heard_at) => {}
                _ = dropped => {}
            }
            pending.lock().take();
        });
        link
    }

    fn has_pending(&self) -> bool {
        self.pending.lock().as_ref().is_some_and(|calls| !calls.is_empty())
    }

    /// True if the stream has stopped answering. Callers with short deadlines leave before they would notice that. `limit`
    /// adapts a timeout to the network.
    pub(super) fn is_silent(
        &self,
        now: Duration,
        limit: impl FnOnce(Duration) -> Duration,
    ) -> bool {
        let silence = now.saturating_sub(*self.heard_at.lock());
        silence > SILENCE_MAX
            && silence > limit(SILENCE_MAX)
            && self.has_pending()
            && !mutant!("etcd-silent-relay-kept")
    }

    /// True if the stream has ended, or if the other store may soon close its connection.
    pub(super) fn is_stale(&self, parts: &EtcdParts) -> bool {
        self.running.is_closed()
            || self.queue.is_closed()
            || self.generation != (parts.generation)()
    }

    /// Ends the stream once its calls have been answered, or have timed out.
    pub(super) fn drain(self, parts: &EtcdParts) {
        let Self { queue, mut running, .. } = self;
        drop(queue);
        let runtime = parts.runtime.clone();
        parts.spawn(async move {
            _ = runtime.timeout(CALL_TIMEOUT, running.closed()).await;
        });
    }

    /// Returns `None` if the call cannot be queued. If the receiver fails, the outcome is unknown.
    pub(super) fn send(
        &self,
        call: Call,
        now: Duration,
    ) -> Option<oneshot::Receiver<Result<Answer, Failure>>> {
        if !self.has_pending() {
            *self.heard_at.lock() = now;
        }
        let (done, answer) = oneshot::channel();
        self.queue.try_send(Queued(Some((call, done)))).ok().map(|()| answer)
    }
}

async fn exchange(
    parts: &EtcdParts,
    store: StoreId,
    queued: mpsc::Receiver<Queued>,
    pending: &Pending,
    heard_at: &Mutex<Duration>,
) -> Option<()> {
    let mut client = connect(parts, store).await.ok()?;
    // No call leaves before the store has accepted the stream, so none to a dead store has an unknown outcome.
    let (start, started) = oneshot::channel();
    let opening = client.exchange(batches(started, pending.clone()));
    let limit = parts.multi.timeout_for(OPEN_TIMEOUT, 1);
    let Ok(Ok(answers)) = parts.runtime.timeout(limit, opening).await else {
        parts.peers.forget(&parts.addresses.get(store)?.address);
        return None;
    };
    start.send(queued).ok()?;
    let mut answers = answers.into_inner();
    loop {
        let batch = match answers.message().await {
            Err(status) if is_planned_stop(&status) => break,
            next => next.ok()??,
        };
        *heard_at.lock() = parts.runtime.now();
        let mut pending = pending.lock();
        for answer in batch.answers {
            if let Some(done) = pending.as_mut()?.remove(&answer.id) {
                drop(done.send(decode(answer)));
            }
        }
    }
    // The store has answered every call that it has read.
    for done in pending.lock().take()?.into_values() {
        drop(done.send(Err(no_leader("its node is stopping"))));
    }
    None
}

/// The request stream. It takes its queue from `started`.
fn batches(
    started: oneshot::Receiver<mpsc::Receiver<Queued>>,
    pending: Pending,
) -> impl Stream<Item = CallBatch> + Send + 'static {
    use futures::{StreamExt, stream};
    let of_queue = move |queue| {
        stream::unfold((queue, pending.clone(), 0), |(mut queue, pending, mut id)| async move {
            let batch = next_batch(&mut queue, &pending, &mut id).await?;
            Some((batch, (queue, pending, id)))
        })
    };
    stream::once(started).flat_map(stream::iter).flat_map(of_queue)
}

async fn next_batch(
    queue: &mut mpsc::Receiver<Queued>,
    pending: &Pending,
    id: &mut u64,
) -> Option<CallBatch> {
    let mut next = Some(queue.recv().await?);
    // Lets the other requests that have arrived join the batch.
    tokio::task::yield_now().await;
    let (mut batch, mut bytes, mut pending) = (CallBatch::default(), 0, pending.lock());
    let pending = pending.as_mut()?;
    while let Some(mut queued) = next {
        if let Some((call, done)) = queued.0.take().filter(|(_, done)| !done.is_closed()) {
            *id += 1;
            bytes += call.encoded_len();
            pending.insert(*id, done);
            batch.calls.push(Call { id: *id, ..call });
        }
        next = if bytes < BATCH_BYTES { queue.try_recv().ok() } else { None };
    }
    Some(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_is_silent_once_a_call_has_had_no_answer_for_a_second() {
        let at = Duration::from_millis;
        let (queue, mut queued) = mpsc::channel(QUEUED_MAX);
        let pending = Arc::new(Mutex::new(Some(BTreeMap::new())));
        let running = oneshot::channel().0;
        let link = Link { queue, running, generation: 0, pending, heard_at: Arc::default() };
        assert!(!link.is_silent(at(9000), |limit| limit), "it is only idle");

        let answer = link.send(Call::default(), at(9000));
        next_batch(&mut queued, &link.pending, &mut 0).await.unwrap();
        drop(answer);
        link.send(Call::default(), at(9500));
        assert!(!link.is_silent(at(10_000), |limit| limit));
        assert!(!link.is_silent(at(10_001), |limit| limit * 2), "the store is far away");
        assert!(link.is_silent(at(10_001), |limit| limit), "a silent stream took further calls");
    }
}
