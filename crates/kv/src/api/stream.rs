//! The task that serves one `BatchCommands` stream. Responses may be sent in any order.
//!
//! The task dispatches the commands of each message, and batches the finished responses into messages to the client.
//! After the client has disconnected it runs every admitted command to completion, because some hold latches.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use cribwork_auth::Caller;
use cribwork_proto::tikvpb::batch_commands_response::Response;
use cribwork_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use cribwork_rpc::admission::{Charge, Presence, Recipient, Requester};
use cribwork_rpc::dialect::Dialect;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::Status;

use crate::api::batch::{Dispatcher, SizedReply};
use crate::api::outgoing::Charged;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;

/// Response messages that may be queued for the connection.
pub(crate) const MESSAGES_QUEUED_MAX: usize = 4;
/// Bytes of responses after which a message is full. A larger response gets a message of its own.
const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum responses in one message.
const MESSAGE_RESPONSES: usize = 1024;

/// Responses that wait to be sent.
struct Ready {
    message: BatchCommandsResponse,
    /// The memory of `message`.
    charge: Charge,
    full: VecDeque<Charged>,
}

impl Ready {
    fn push(&mut self, id: u64, response: SizedReply) {
        let has_some = !self.message.responses.is_empty();
        if has_some && self.charge.bytes() + response.bytes > MESSAGE_BYTES {
            self.close();
        }
        self.message.responses.push(Response { cmd: response.reply });
        self.message.request_ids.push(id);
        self.charge.grow(response.bytes);
        if self.message.responses.len() >= MESSAGE_RESPONSES || response.bytes > MESSAGE_BYTES {
            self.close();
        }
    }

    fn close(&mut self) {
        let charge = self.charge.split(self.charge.bytes());
        self.full.push_back((std::mem::take(&mut self.message), charge));
    }

    fn next(&mut self) -> Option<Charged> {
        if self.full.is_empty() && !self.message.responses.is_empty() {
            self.close();
        }
        self.full.pop_front()
    }

    fn clear(&mut self) {
        self.close();
        self.full.clear();
    }

    fn is_empty(&self) -> bool {
        self.full.is_empty() && self.message.responses.is_empty()
    }

    /// True if the stream should stop reading requests until the client has read some responses.
    fn is_full(&self) -> bool {
        self.full.len() > MESSAGES_QUEUED_MAX
    }
}

type Running = FuturesUnordered<Pin<Box<dyn Future<Output = (u64, SizedReply)> + Send>>>;
type Output = mpsc::Sender<Result<Charged, Status>>;

/// What wakes the stream task.
enum Event {
    /// A command has completed.
    Completed,
    /// The output channel has capacity (true), or the client has disconnected (false).
    Capacity(bool),
    /// The client sent a message, or ended the stream.
    Input(Option<Result<BatchCommandsRequest, Status>>),
}

/// The state of one stream.
pub(crate) struct StreamTask<S> {
    scheduler: Arc<Scheduler>,
    dialect: Dialect,
    /// Its rights are looked up for each message, so that a change applies to an open stream.
    caller: Option<Caller>,
    requester: Requester,
    /// `None` once the client has disconnected.
    presence: Option<Presence>,
    input: S,
    output: Output,
    running: Running,
    ready: Ready,
    /// The client is connected and may send more requests.
    open: bool,
    /// Why the input failed, if it did. It is sent to the client after the last response.
    failure: Option<Status>,
}

impl<S> StreamTask<S>
where
    S: Stream<Item = Result<BatchCommandsRequest, Status>> + Send + Unpin,
{
    pub(crate) fn new(
        scheduler: Arc<Scheduler>,
        dialect: Dialect,
        extensions: &tonic::Extensions,
        input: S,
        output: Output,
        recipient: &Arc<Recipient>,
    ) -> Self {
        let (message, full) = Default::default();
        let ready = Ready { message, charge: recipient.charge(0), full };
        let mut requester = scheduler.admission.requester(extensions);
        // A client may go on using a stream after its timeout. Each command has its own deadline.
        requester.deadline = None;
        Self {
            scheduler,
            dialect,
            caller: extensions.get().cloned(),
            presence: Some(requester.track_presence()),
            requester,
            input,
            output,
            running: Running::new(),
            ready,
            open: true,
            failure: None,
        }
    }

    /// Serves the stream until it ends.
    pub(crate) async fn run(mut self) {
        loop {
            self.gather().await;
            self.send_ready();
            if !self.open && self.running.is_empty() && self.ready.is_empty() {
                break;
            }
            let event = tokio::select! {
                biased;
                Some((id, response)) = self.running.next(), if !self.running.is_empty() => {
                    self.ready.push(id, response);
                    Event::Completed
                }
                permit = self.output.reserve(), if !self.ready.is_empty() => {
                    // The permit is dropped: the next iteration reserves it again and sends.
                    Event::Capacity(permit.is_ok())
                }
                message = self.input.next(), if self.open && !self.ready.is_full() => {
                    Event::Input(message)
                }
            };
            match event {
                Event::Completed | Event::Capacity(true) => {}
                Event::Input(Some(Ok(message))) => self.take(message),
                Event::Input(Some(Err(status))) => self.fail(status),
                Event::Input(None) => self.open = false,
                Event::Capacity(false) => self.leave(),
            }
        }
        if let Some(status) = self.failure {
            // An error means that the client has disconnected.
            let _ = self.output.send(Err(status)).await;
        }
    }

    /// Stops reading, and ends the stream with `status` once the commands in flight have completed.
    fn fail(&mut self, status: Status) {
        self.open = false;
        self.failure = Some(status);
    }

    /// Starts the commands of one message.
    fn take(&mut self, message: BatchCommandsRequest) {
        if message.requests.len() != message.request_ids.len() {
            let why = "a message must have as many request ids as requests";
            return self.fail(Status::invalid_argument(why));
        }
        if message.requests.is_empty() && !self.dialect.is_tikv() {
            // An empty response shows the client that the node is reading. So does any other.
            if self.ready.is_empty() {
                self.ready.close();
            }
            return;
        }
        let room = self.scheduler.limits.stream_commands_max.saturating_sub(self.running.len());
        let cmds = message.requests.iter().filter_map(|request| request.cmd.as_ref());
        let requester = self.requester.clone();
        let origin = Origin { requester, ..Origin::new(self.dialect, self.caller.as_ref()) };
        let mut dispatcher = Dispatcher::new(&self.scheduler, origin, room, cmds);
        for (id, request) in message.request_ids.into_iter().zip(message.requests) {
            let ready = &mut self.ready;
            let Some(cmd) = request.cmd else {
                // An unknown command. Clients treat a response without a command as an error.
                ready.push(id, SizedReply::light(None));
                continue;
            };
            if let Some(run) = dispatcher.start(cmd, |response| ready.push(id, response)) {
                self.running.push(Box::pin(run.map(move |response| (id, response))));
            }
        }
        dispatcher.finish();
    }

    /// Collects all finished responses, and those that finish after one yield. Commands of one proposal batch are
    /// applied together, so their responses can share a message.
    async fn gather(&mut self) {
        let mut paused = false;
        while !self.running.is_empty() {
            if let Some(Some((id, response))) = self.running.next().now_or_never() {
                self.ready.push(id, response);
                if !self.ready.full.is_empty() {
                    // A full message of reads has occupied the thread long enough.
                    return tokio::task::yield_now().await;
                }
            } else if self.ready.is_empty() || std::mem::replace(&mut paused, true) {
                return;
            } else {
                tokio::task::yield_now().await;
            }
        }
    }

    fn send_ready(&mut self) {
        let mut gone = false;
        while !self.ready.is_empty() && !gone {
            match self.output.try_reserve() {
                Ok(permit) => {
                    if let Some(message) = self.ready.next() {
                        permit.send(Ok(message));
                    }
                }
                Err(TrySendError::Full(())) => return,
                Err(TrySendError::Closed(())) => gone = true,
            }
        }
        if gone {
            self.leave();
        }
    }

    /// Discards the queued responses, because the client has disconnected.
    fn leave(&mut self) {
        (self.open, self.presence) = (false, None);
        self.ready.clear();
    }
}
