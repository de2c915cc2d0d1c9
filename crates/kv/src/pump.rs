//! One batch stream: many commands, answered in any order.
//!
//! One task works a stream. It starts the commands of each message, and gathers the answers that are ready into messages to
//! the client. After the client has left it goes on until every command has ended, because some hold latches.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use cribwork_proto::tikvpb::batch_commands_response::Response;
use cribwork_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tonic::Status;

use crate::batch::{Starter, Weighed};
use crate::budget::{Charge, Recipient};
use crate::core::Core;
use crate::outgoing::Charged;
use cribwork_rpc::dialect::Dialect;

/// Messages to the client that may wait for the connection.
pub(crate) const MESSAGES_QUEUED_MAX: usize = 4;
/// Bytes of answers after which a message is full. A larger answer has a message to itself.
const MESSAGE_BYTES: usize = 1 << 20;
/// Answers that one message holds at most.
const MESSAGE_ANSWERS: usize = 1024;

/// Answers that wait to be sent.
struct Ready {
    message: BatchCommandsResponse,
    /// The memory of `message`.
    charge: Charge,
    full: VecDeque<Charged>,
}

impl Ready {
    fn push(&mut self, id: u64, answer: Weighed) {
        let has_some = !self.message.responses.is_empty();
        if has_some && self.charge.bytes() + answer.bytes > MESSAGE_BYTES {
            self.close();
        }
        self.message.responses.push(Response { cmd: answer.reply });
        self.message.request_ids.push(id);
        self.charge.grow(answer.bytes);
        if self.message.responses.len() >= MESSAGE_ANSWERS || answer.bytes > MESSAGE_BYTES {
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

    /// True if the client should take some before it sends more.
    fn is_full(&self) -> bool {
        self.full.len() > MESSAGES_QUEUED_MAX
    }
}

type Running = FuturesUnordered<Pin<Box<dyn Future<Output = (u64, Weighed)> + Send>>>;
type Output = mpsc::Sender<Result<Charged, Status>>;

/// What a stream waits for.
enum Event {
    /// A command ended; its answer is ready.
    Answer,
    /// There is room for a message to the client, or no client.
    Room(bool),
    /// The client sent something, or ended.
    Input(Option<Result<BatchCommandsRequest, Status>>),
}

/// One stream.
pub(crate) struct Pump<S> {
    core: Arc<Core>,
    dialect: Dialect,
    input: S,
    output: Output,
    running: Running,
    ready: Ready,
    /// The client may send more, and is there to be answered.
    open: bool,
    /// Why the input ended, if it failed. The client is told after the last answer.
    failure: Option<Status>,
}

impl<S> Pump<S>
where
    S: Stream<Item = Result<BatchCommandsRequest, Status>> + Send + Unpin,
{
    pub(crate) fn new(
        core: Arc<Core>,
        dialect: Dialect,
        input: S,
        output: Output,
        recipient: &Arc<Recipient>,
    ) -> Self {
        let (message, full) = Default::default();
        let ready = Ready { message, charge: recipient.charge(0), full };
        Self {
            core,
            dialect,
            input,
            output,
            running: Running::new(),
            ready,
            open: true,
            failure: None,
        }
    }

    /// Works the stream to its end.
    pub(crate) async fn run(mut self) {
        loop {
            self.gather().await;
            self.send_ready();
            if !self.open && self.running.is_empty() && self.ready.is_empty() {
                break;
            }
            let event = tokio::select! {
                biased;
                Some((id, answer)) = self.running.next(), if !self.running.is_empty() => {
                    self.ready.push(id, answer);
                    Event::Answer
                }
                permit = self.output.reserve(), if !self.ready.is_empty() => {
                    // What was reserved is taken by the next round of the loop.
                    Event::Room(permit.is_ok())
                }
                message = self.input.next(), if self.open && !self.ready.is_full() => {
                    Event::Input(message)
                }
            };
            match event {
                Event::Answer | Event::Room(true) => {}
                Event::Input(Some(Ok(message))) => self.take(message),
                Event::Input(Some(Err(status))) => self.fail(status),
                Event::Input(None) => self.open = false,
                Event::Room(false) => self.leave(),
            }
        }
        if let Some(status) = self.failure {
            // An error means that the client has left.
            let _ = self.output.send(Err(status)).await;
        }
    }

    /// Reads no further, and ends the stream with `status` once the commands in flight are answered.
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
        let room = self.core.limits.stream_commands_max.saturating_sub(self.running.len());
        let cmds = message.requests.iter().filter_map(|request| request.cmd.as_ref());
        let mut starter = Starter::new(&self.core, self.dialect, room, cmds);
        for (id, request) in message.request_ids.into_iter().zip(message.requests) {
            let ready = &mut self.ready;
            let Some(cmd) = request.cmd else {
                // A command that this server does not know: clients take "nothing" for an error.
                ready.push(id, Weighed::light(None));
                continue;
            };
            if let Some(run) = starter.start(cmd, |answer| ready.push(id, answer)) {
                self.running.push(Box::pin(run.map(move |answer| (id, answer))));
            }
        }
    }

    /// Takes in all answers that are there, and those that one pause brings: commands of one round
    /// are applied together, and so are answered together.
    async fn gather(&mut self) {
        let mut paused = false;
        while !self.running.is_empty() {
            if let Some(Some((id, answer))) = self.running.next().now_or_never() {
                self.ready.push(id, answer);
                if !self.ready.full.is_empty() {
                    // A message's worth of reads has kept the thread long enough.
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

    /// The client has left.
    fn leave(&mut self) {
        self.open = false;
        self.ready.clear();
    }
}
