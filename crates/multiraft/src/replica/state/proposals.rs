//! [`Proposals`]: the commands of one replica that have no outcome yet.
//!
//! A command waits in the [`Batcher`] until it joins a log entry, and then among the pending proposals until that entry
//! is applied, superseded or lost.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::options::{ENTRY_BYTES_TARGET, PROPOSAL_BYTES_QUEUED_MAX, PROPOSALS_QUEUED_MAX};
use crate::replica::pending::{OutcomeSender, PendingProposals};

/// The proposals in flight on one replica.
#[derive(Default)]
pub(crate) struct Proposals {
    batcher: Batcher,
    pending: PendingProposals,
    /// Held during a conf change or a merge step, so that only one runs at a time.
    conf_change: tokio::sync::Mutex<()>,
}

impl Proposals {
    pub(crate) fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    pub(crate) fn pending(&self) -> &PendingProposals {
        &self.pending
    }

    pub(crate) async fn lock_conf_change(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.conf_change.lock().await
    }

    pub(crate) fn try_lock_conf_change(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.conf_change.try_lock().ok()
    }

    /// True if no conf change runs, and no command is queued or pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.try_lock_conf_change().is_some() && self.pending.is_empty() && self.batcher.is_empty()
    }
}

pub(crate) struct Queued {
    pub(crate) term: u64,
    pub(crate) bytes: Bytes,
    pub(crate) caller: OutcomeSender,
    /// When it was queued, by the runtime clock.
    pub(crate) since: Duration,
}

#[derive(Default)]
struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    /// How many commands, from the front, are due now. The rest are deferred. Zero while no batch runs.
    due: usize,
    running: bool,
    /// True while a timer limits the wait of the deferred commands.
    timed: bool,
}

/// The commands of one range that wait for the next proposal batch.
#[derive(Default)]
pub(crate) struct Batcher {
    queue: Mutex<Queue>,
}

/// What the caller of [`Batcher::push`] must start so that its command leaves the queue.
pub(crate) enum Start {
    Nothing,
    /// The task that proposes batches.
    Batches,
    /// The timer that flushes deferred commands.
    Timer,
}

impl Batcher {
    /// Queues a command. One that is not `deferred` makes all queued commands due. Returns `None` if the queue is full.
    pub(crate) fn push(&self, command: Queued, deferred: bool) -> Option<Start> {
        let mut queue = self.queue.lock();
        if queue.commands.len() >= PROPOSALS_QUEUED_MAX
            || queue.bytes + command.bytes.len() > PROPOSAL_BYTES_QUEUED_MAX
        {
            return None;
        }
        queue.bytes += command.bytes.len();
        queue.commands.push(command);
        let (started, start) = if deferred {
            (&mut queue.timed, Start::Timer)
        } else {
            queue.due = queue.commands.len();
            (&mut queue.running, Start::Batches)
        };
        Some(if std::mem::replace(started, true) { Start::Nothing } else { start })
    }

    /// True if no command is queued and no batch runs.
    pub(crate) fn is_empty(&self) -> bool {
        let queue = self.queue.lock();
        queue.commands.is_empty() && !queue.running
    }

    /// Makes all queued commands due. Returns true if the caller must start the batch task.
    pub(crate) fn flush(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.due = queue.commands.len();
        queue.due > 0 && !std::mem::replace(&mut queue.running, true)
    }

    /// How much longer the first deferred command may wait, given `limit` for each. Returns `None` if there is none,
    /// which ends the timer.
    pub(crate) fn time_left(&self, now: Duration, limit: Duration) -> Option<Duration> {
        let mut queue = self.queue.lock();
        let until = queue.commands.get(queue.due).map(|command| command.since + limit);
        queue.timed = until.is_some();
        until.map(|until| until.saturating_sub(now))
    }

    /// True if another batch is due. Otherwise the batch task must end.
    pub(crate) fn has_due(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.running = queue.due > 0;
        queue.running
    }

    /// Takes the commands for one entry: all of one term, up to a size limit.
    pub(crate) fn next_batch(&self) -> Option<(u64, Vec<Queued>)> {
        let mut queue = self.queue.lock();
        let term = queue.commands.first()?.term;
        let mut bytes = 0;
        let count = queue
            .commands
            .iter()
            .take_while(|command| {
                bytes += command.bytes.len();
                command.term == term && bytes <= ENTRY_BYTES_TARGET
            })
            .count()
            .max(1);
        // Deferred commands that fit join this entry.
        queue.due = queue.due.saturating_sub(count);
        let batch: Vec<Queued> = queue.commands.drain(..count).collect();
        queue.bytes -= batch.iter().map(|command| command.bytes.len()).sum::<usize>();
        Some((term, batch))
    }
}
