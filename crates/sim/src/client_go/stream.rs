//! One `BatchCommands` stream to one store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Command, CommandResponse, Dial};
use cribwork_proto::tikvpb::BatchCommandsRequest;
use cribwork_proto::tikvpb::batch_commands_request::Request;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::{Channel, Endpoint};

use crate::env::network::SimNetwork;

/// The server distinguishes client-go from our own client by this header.
const USER_AGENT: &str = "grpc-go/1.54.0";
/// Most commands in one message.
const BATCH_MAX: usize = 128;
/// Most commands that wait to be sent.
const QUEUE_MAX: usize = 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval of pings, and the time after which a ping without an answer closes the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// A command, and where its response goes.
type Queued = (Command, oneshot::Sender<Option<CommandResponse>>);
/// Commands that were sent and have no response yet, by request id.
type Pending = Arc<Mutex<BTreeMap<u64, oneshot::Sender<Option<CommandResponse>>>>>;

/// A handle of a stream. A stream that has broken stays closed.
#[derive(Clone)]
pub(super) struct Stream {
    queue: mpsc::Sender<Queued>,
    /// Closed when the task that serves the stream has ended.
    task: mpsc::Sender<()>,
}

impl Stream {
    /// Connects in the background. Commands queue until then, and fail if that fails.
    pub(super) fn open(address: String) -> Self {
        let (queue, commands) = mpsc::channel(QUEUE_MAX);
        let (task, running) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(error) = serve(&address, commands).await {
                tracing::debug!(address, %error, "client-go's stream has ended");
            }
            drop(running);
        });
        Self { queue, task }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.task.is_closed()
    }

    /// Sends one command. The response is `Ok(None)` if it carries no command.
    pub(super) async fn call(
        &self,
        command: Command,
    ) -> Result<Option<CommandResponse>, &'static str> {
        let broken = "the stream has ended";
        let (waiter, response) = oneshot::channel();
        self.queue.try_send((command, waiter)).map_err(|_| broken)?;
        tokio::select! {
            biased;
            response = response => response.map_err(|_| broken),
            () = self.task.closed() => Err(broken),
        }
    }
}

/// Connects to a node as client-go.
pub(super) async fn dial(address: &str) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .user_agent(USER_AGENT)?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    Ok(tokio::time::timeout(CONNECT_TIMEOUT, SimNetwork::default().dial(endpoint)).await??)
}

/// Connects, then passes responses to their callers until the stream ends.
async fn serve(address: &str, mut commands: mpsc::Receiver<Queued>) -> anyhow::Result<()> {
    let channel = dial(address).await?;
    let pending = Pending::default();
    let (sent, mut last_id) = (pending.clone(), 0);
    let queued = futures::stream::poll_fn(move |context| commands.poll_recv(context));
    let messages = queued.ready_chunks(BATCH_MAX).map(move |batch: Vec<Queued>| {
        let mut message = BatchCommandsRequest::default();
        for (command, waiter) in batch {
            last_id += 1;
            sent.lock().insert(last_id, waiter);
            message.request_ids.push(last_id);
            message.requests.push(Request { cmd: Some(command) });
        }
        message
    });
    let mut client = TikvClient::new(channel);
    let mut responses = client.batch_commands(messages).await?.into_inner();
    while let Some(message) = responses.message().await? {
        for (id, response) in message.request_ids.into_iter().zip(message.responses) {
            if let Some(waiter) = pending.lock().remove(&id) {
                // The caller may have given up.
                let _ = waiter.send(response.cmd);
            }
        }
    }
    Ok(())
}
