//! Writes events to stdout on a dedicated thread, so that a slow reader stalls neither the connections nor signals.

use std::fs::File;
use std::io::{BufWriter, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::time::Duration;

use cribwork_client::feed::FeedEvent;
use cribwork_types::{ClusterId, Timestamp};
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot, watch};

use super::lines;
use crate::args::Format;
use crate::context::Context;
use crate::output::failure::Failure;

/// A batch ends at a checkpoint, or once its events have this size.
const BATCH_BYTES_MAX: usize = 256 << 10;
const QUEUED_BATCHES_MAX: usize = 4;
const BUFFER_BYTES: usize = 256 << 10;
/// How often a socket on stdout is checked for its reader.
const SOCKET_POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Batch {
    /// Each with the deadline of its value.
    events: Vec<(FeedEvent, Option<u64>)>,
    /// That of the last event, which alone can be a checkpoint.
    history_id: u64,
}

/// The input of the printing thread. Dropping it discards the unsent batch, which has no checkpoint.
pub(super) struct Printer {
    batches: mpsc::Sender<Batch>,
    batch: Vec<(FeedEvent, Option<u64>)>,
    batch_bytes: usize,
}

/// What the printing thread reports.
pub(super) struct Printed {
    /// The last checkpoint that has been flushed.
    pub(super) checkpoint: watch::Receiver<Option<Timestamp>>,
    ended: oneshot::Receiver<std::io::Result<()>>,
}

pub(super) fn start(context: &Context, cluster: ClusterId) -> (Printer, Printed) {
    let (batches, queue) = mpsc::channel(QUEUED_BATCHES_MAX);
    let ((flushed, checkpoint), (end, ended)) = (watch::channel(None), oneshot::channel());
    let format = context.global.output;
    let worker =
        async move { drop(end.send(write_batches(queue, format, cluster, flushed).await)) };
    context.runtime.spawn_worker("feed-printer", Box::pin(worker));
    (Printer { batches, batch: Vec::new(), batch_bytes: 0 }, Printed { checkpoint, ended })
}

impl Printer {
    /// Queues an event, and waits while the queue is full. Returns false if the thread has ended.
    pub(super) async fn print(
        &mut self,
        event: FeedEvent,
        deadline_ms: Option<u64>,
        history_id: u64,
    ) -> bool {
        let ends_batch = match &event {
            FeedEvent::Checkpoint(_) => true,
            FeedEvent::Change(change) => {
                let value_bytes = change.value.as_ref().map_or(0, |value| value.len());
                self.batch_bytes += size_of::<FeedEvent>() + change.key.len() + value_bytes;
                self.batch_bytes >= BATCH_BYTES_MAX
            }
        };
        self.batch.push((event, deadline_ms));
        if !ends_batch {
            return true;
        }
        self.batch_bytes = 0;
        let events = std::mem::take(&mut self.batch);
        self.batches.send(Batch { events, history_id }).await.is_ok()
    }
}

impl Printed {
    /// Waits until the thread has ended. It is not a failure if the reader has closed the pipe.
    pub(super) async fn ended(&mut self) -> Result<(), Failure> {
        match (&mut self.ended).await.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                Err(Failure::system("stdout", &error))
            }
            _ => Ok(()),
        }
    }
}

/// Completes when stdout is a pipe whose reader has closed it. A write would show that too, but an outage has none.
pub(super) async fn pipe_closed(context: &Context) {
    // The pipes of Node.js are sockets, which report no error until a write. An empty one is enough.
    if let Ok(mut stdout) = std::io::stdout().as_fd().try_clone_to_owned().map(File::from)
        && stdout.metadata().is_ok_and(|it| it.file_type().is_socket())
    {
        while !stdout.write(&[]).is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
            context.runtime.sleep(SOCKET_POLL_INTERVAL).await;
        }
        return;
    }
    // The unchecked constructor leaves stdout blocking. It fails for a regular file, which has no reader to lose.
    let stdout = std::io::stdout().as_fd().try_clone_to_owned();
    if let Ok(stdout) = stdout.and_then(pipe::Sender::from_owned_fd_unchecked)
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Writes batches until the queue is closed. Blocks its thread.
async fn write_batches(
    mut queue: mpsc::Receiver<Batch>,
    format: Format,
    cluster: ClusterId,
    flushed: watch::Sender<Option<Timestamp>>,
) -> std::io::Result<()> {
    // `Stdout` would add its own line buffer.
    let stdout = File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, stdout);
    while let Some(Batch { events, history_id }) = queue.recv().await {
        for (event, deadline_ms) in &events {
            lines::write(&mut out, format, cluster, history_id, event, *deadline_ms)?;
        }
        out.flush()?;
        if let Some((FeedEvent::Checkpoint(ts), _)) = events.last() {
            flushed.send_replace(Some(*ts));
        }
    }
    Ok(())
}
