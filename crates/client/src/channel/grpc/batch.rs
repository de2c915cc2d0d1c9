//! The batch stream of one store, shared by all point operations of a client.
//!
//! Requests wait in a bounded queue. [`Batcher`] takes the first one, yields once so that other ready tasks can add
//! theirs, and sends everything queued by then as one message. A lone request is therefore not delayed, and a busy
//! client sends few messages. Responses arrive in any order and are matched by id.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_proto::tikvpb::{
    BatchCommandsRequest, BatchCommandsResponse, batch_commands_request::Request,
};
use cribwork_types::limits::ANSWER_TOO_LARGE;
use cribwork_types::quirk::{Quirk, strikes};
use futures_util::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use crate::channel::{ChannelError, Command, CommandResponse};

/// Most requests in one message.
const BATCH_MAX: usize = 256;
/// A message is sent once it reaches this size in bytes. The last request may exceed it. A store responds only to
/// complete messages, so on a slow link large ones would look like silence.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// Most requests waiting to be batched.
const QUEUE_MAX: usize = 1024;
/// Most requests awaiting a response. Further ones are rejected.
const PENDING_MAX: usize = 16 * 1024;

struct Waiter {
    response: oneshot::Sender<Result<CommandResponse, ChannelError>>,
    sent: bool,
    /// True for a scan that can ask for fewer rows.
    is_divisible: bool,
}

#[derive(Default)]
struct Pending {
    waiters: HashMap<u64, Waiter>,
    last_id: u64,
    /// Why the stream was closed.
    closed: Option<String>,
}

type Shared = Arc<Mutex<Pending>>;

/// Handle of one stream. Dropping it ends the stream.
pub(super) struct BatchStream {
    queue: mpsc::Sender<(u64, Command)>,
    pending: Shared,
}

/// Removes the pending request when its caller is dropped, whether or not it was sent.
struct PendingGuard<'a> {
    pending: &'a Shared,
    id: u64,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.pending.lock().waiters.remove(&self.id);
    }
}

impl BatchStream {
    /// Returns the handle and the stream of messages to send.
    pub(super) fn new() -> (Self, Batcher) {
        let (queue, commands) = mpsc::channel(QUEUE_MAX);
        let pending = Shared::default();
        let batcher = Batcher {
            commands,
            pending: pending.clone(),
            batch: BatchCommandsRequest::default(),
            bytes: 0,
            yielded: false,
        };
        (Self { queue, pending }, batcher)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.pending.lock().closed.is_some()
    }

    pub(super) fn receiver(&self) -> Receiver {
        Receiver { pending: self.pending.clone() }
    }

    pub(super) async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        let (waiter, response) = oneshot::channel();
        let id = {
            let mut pending = self.pending.lock();
            if let Some(why) = &pending.closed {
                return Err(ChannelError::Unsent(why.clone()));
            }
            if pending.waiters.len() >= PENDING_MAX {
                return Err(ChannelError::Full(PENDING_MAX));
            }
            pending.last_id += 1;
            let id = pending.last_id;
            let is_divisible = is_divisible(&command);
            pending.waiters.insert(id, Waiter { response: waiter, sent: false, is_divisible });
            id
        };
        let _guard = PendingGuard { pending: &self.pending, id };
        if self.queue.send((id, command)).await.is_err() {
            return Err(ChannelError::Unsent("the stream has ended".to_owned()));
        }
        response
            .await
            .unwrap_or_else(|_| Err(ChannelError::Unknown("the runtime has shut down".to_owned())))
    }
}

fn is_divisible(command: &Command) -> bool {
    match command {
        Command::Scan(scan) => scan.limit > 1,
        Command::RawScan(scan) => scan.limit > 1,
        _ => false,
    }
}

/// Delivers responses to their callers.
pub(super) struct Receiver {
    pending: Shared,
}

impl Receiver {
    pub(super) fn deliver(&self, batch: BatchCommandsResponse) {
        let mut pending = self.pending.lock();
        for (id, response) in batch.request_ids.into_iter().zip(batch.responses) {
            // A probe without a response would count as a transfer for as long as other responses arrive.
            let is_probe = matches!(response.cmd, Some(CommandResponse::Empty(_)));
            if let Some(waiter) = pending.waiters.remove(&id)
                && (is_probe || !strikes(Quirk::LoseAnswer))
            {
                let response = response.cmd.ok_or_else(|| {
                    ChannelError::refused("the store does not support this command")
                });
                let _ = waiter.response.send(response);
            }
        }
    }

    /// Closes the stream and fails every pending request. Unsent requests are known to have had no effect.
    pub(super) fn close(&self, why: &str) {
        self.fail_pending(why, ChannelError::Unknown);
    }

    /// As [`Self::close`], after a response that is too large. A repeat would get the same one, so the scans in flight
    /// are told to ask for fewer rows.
    pub(super) fn close_too_large(&self, why: &str) {
        let refusal = ChannelError::refused(format!("{ANSWER_TOO_LARGE}the client's limit: {why}"));
        let mut pending = self.pending.lock();
        pending.closed.get_or_insert_with(|| why.to_owned());
        for (_, scan) in pending.waiters.extract_if(|_, it| it.sent && it.is_divisible) {
            let _ = scan.response.send(Err(refusal.clone()));
        }
        drop(pending);
        self.close(why);
    }

    /// As [`Self::close`], when the store has read none of the pending requests.
    pub(super) fn close_unread(&self, why: &str) {
        self.fail_pending(why, ChannelError::Unsent);
    }

    /// As [`Self::close`], when the node has refused the whole stream.
    pub(super) fn refuse(&self, refusal: ChannelError) {
        self.fail_pending(&refusal.to_string(), |_| refusal.clone());
    }

    fn fail_pending(&self, why: &str, of_sent: impl Fn(String) -> ChannelError) {
        let waiters = {
            let mut pending = self.pending.lock();
            pending.closed.get_or_insert_with(|| why.to_owned());
            std::mem::take(&mut pending.waiters)
        };
        for waiter in waiters.into_values() {
            let error = match waiter.sent {
                true => of_sent(why.to_owned()),
                false => ChannelError::Unsent(why.to_owned()),
            };
            let _ = waiter.response.send(Err(error));
        }
    }
}

/// The stream of messages to send.
pub(super) struct Batcher {
    commands: mpsc::Receiver<(u64, Command)>,
    pending: Shared,
    batch: BatchCommandsRequest,
    bytes: usize,
    yielded: bool,
}

impl Batcher {
    fn is_full(&self) -> bool {
        self.batch.request_ids.len() >= BATCH_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    fn push(&mut self, id: u64, command: Command) {
        let request = Request { cmd: Some(command) };
        self.bytes += request.encoded_len();
        self.batch.requests.push(request);
        self.batch.request_ids.push(id);
    }

    /// Takes the batch, drops the requests whose callers are gone, and marks the rest as sent.
    fn take(&mut self) -> Option<BatchCommandsRequest> {
        self.bytes = 0;
        self.yielded = false;
        let mut batch = std::mem::take(&mut self.batch);
        let mut pending = self.pending.lock();
        let mut keep = batch.request_ids.iter().map(|id| match pending.waiters.get_mut(id) {
            Some(waiter) => {
                waiter.sent = true;
                true
            }
            None => false,
        });
        batch.requests.retain(|_| keep.next().unwrap_or(false));
        batch.request_ids.retain(|id| pending.waiters.contains_key(id));
        (!batch.request_ids.is_empty()).then_some(batch)
    }
}

impl Stream for Batcher {
    type Item = BatchCommandsRequest;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            let ended = match this.commands.poll_recv(context) {
                Poll::Ready(Some((id, command))) => {
                    this.push(id, command);
                    if !this.is_full() {
                        continue;
                    }
                    false
                }
                Poll::Ready(None) => true,
                Poll::Pending if this.batch.request_ids.is_empty() => return Poll::Pending,
                Poll::Pending if !this.yielded => {
                    this.yielded = true;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Poll::Pending => false,
            };
            match this.take() {
                Some(batch) => return Poll::Ready(Some(batch)),
                None if ended => return Poll::Ready(None),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
