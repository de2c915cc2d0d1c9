//! [`Proposals`]: the commands of one replica that have no outcome yet.
//!
//! A command waits in the [`Batcher`] until it joins a log entry, and then among the pending proposals until that entry
//! is applied, superseded or lost.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::options::{
    ENTRIES_IN_FLIGHT_MAX, ENTRY_BYTES_IN_FLIGHT_MAX, ENTRY_BYTES_TARGET,
    PROPOSAL_BYTES_QUEUED_MAX, PROPOSALS_QUEUED_MAX,
};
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
    /// How many commands, from the front, are due now. The rest are deferred.
    due: usize,
    /// True while a task has the turn: it waits to take the next batch, or has not submitted that batch yet.
    has_taker: bool,
    /// The batches that were taken and have not finished, and their bytes.
    in_flight: usize,
    bytes_in_flight: usize,
    /// True while a timer limits the wait of the deferred commands.
    timed: bool,
}

impl Queue {
    /// Returns true if the caller must start a task that takes the next batch.
    fn claim_taker(&mut self) -> bool {
        let has_room = self.in_flight < ENTRIES_IN_FLIGHT_MAX
            && self.bytes_in_flight < ENTRY_BYTES_IN_FLIGHT_MAX;
        self.due > 0 && has_room && !std::mem::replace(&mut self.has_taker, true)
    }
}

/// The commands of one entry.
pub(crate) struct Batch {
    pub(crate) term: u64,
    pub(crate) commands: Vec<Queued>,
    pub(crate) bytes: usize,
    /// True if an earlier batch of the range is still in flight.
    pub(crate) overlaps: bool,
}

/// The commands of one range that wait for the next proposal batch.
#[derive(Default)]
pub(crate) struct Batcher {
    queue: Mutex<Queue>,
}

/// What the caller of [`Batcher::push`] must start so that its command leaves the queue.
pub(crate) enum Start {
    Nothing,
    /// A task that proposes the next batch.
    Batch,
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
        Some(if deferred {
            if std::mem::replace(&mut queue.timed, true) { Start::Nothing } else { Start::Timer }
        } else {
            queue.due = queue.commands.len();
            if queue.claim_taker() { Start::Batch } else { Start::Nothing }
        })
    }

    /// True if no command is queued and no batch runs.
    pub(crate) fn is_empty(&self) -> bool {
        let queue = self.queue.lock();
        queue.commands.is_empty() && !queue.has_taker && queue.in_flight == 0
    }

    /// Makes all queued commands due. Returns true if the caller must start a task for the next batch.
    pub(crate) fn flush(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.due = queue.commands.len();
        queue.claim_taker()
    }

    /// How much longer the first deferred command may wait, given `limit` for each. Returns `None` if there is none,
    /// which ends the timer.
    pub(crate) fn time_left(&self, now: Duration, limit: Duration) -> Option<Duration> {
        let mut queue = self.queue.lock();
        let until = queue.commands.get(queue.due).map(|command| command.since + limit);
        queue.timed = until.is_some();
        until.map(|until| until.saturating_sub(now))
    }

    /// Takes the commands for one entry: all of one term, up to a size limit. Call [`Self::pass_turn`]
    /// afterwards, and [`Self::finish`] if there was a batch.
    pub(crate) fn next_batch(&self) -> Option<Batch> {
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
        let commands: Vec<Queued> = queue.commands.drain(..count).collect();
        let bytes = commands.iter().map(|command| command.bytes.len()).sum();
        queue.bytes -= bytes;
        queue.in_flight += 1;
        queue.bytes_in_flight += bytes;
        let overlaps = queue.in_flight > 1;
        Some(Batch { term, commands, bytes, overlaps })
    }

    /// Lets the next batch be taken. Returns true if the caller must start a task for it.
    pub(crate) fn pass_turn(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.has_taker = false;
        queue.claim_taker()
    }

    /// Records that a batch of `bytes` is no longer in flight. Returns true if the caller must start a task for the
    /// next batch.
    pub(crate) fn finish(&self, bytes: usize) -> bool {
        let mut queue = self.queue.lock();
        queue.in_flight -= 1;
        queue.bytes_in_flight -= bytes;
        queue.claim_taker()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues a command of `bytes`, and returns whether it needs a new task.
    fn push(batcher: &Batcher, bytes: usize) -> bool {
        let (caller, _) = tokio::sync::oneshot::channel();
        let queued =
            Queued { term: 1, bytes: vec![0; bytes].into(), caller, since: Duration::ZERO };
        matches!(batcher.push(queued, false), Some(Start::Batch))
    }

    #[test]
    fn batches_are_in_flight_together_up_to_a_limit() {
        let batcher = Batcher::default();
        for _ in 0..ENTRIES_IN_FLIGHT_MAX {
            assert!(push(&batcher, 1));
            assert!(!push(&batcher, 1), "the second command joins the first");
            assert_eq!(batcher.next_batch().unwrap().commands.len(), 2);
            assert!(!batcher.pass_turn());
        }
        assert!(!push(&batcher, 1));
        assert!(batcher.finish(2), "a finished batch makes room");
        assert!(!batcher.finish(2), "a task waits already");
    }

    #[test]
    fn no_batch_is_taken_before_the_last_one_is_submitted() {
        let batcher = Batcher::default();
        assert!(push(&batcher, 1) && batcher.next_batch().is_some());
        assert!(!push(&batcher, 1) && !batcher.flush());
        assert!(batcher.pass_turn());
    }

    #[test]
    fn large_batches_follow_each_other_up_to_the_byte_limit() {
        let batcher = Batcher::default();
        assert_eq!([(); 3].map(|()| push(&batcher, ENTRY_BYTES_TARGET)), [true, false, false]);
        let is_followed = || batcher.next_batch().is_some() && batcher.pass_turn();
        assert!(is_followed());
        assert!(!is_followed());
        assert!(batcher.finish(ENTRY_BYTES_TARGET));
        assert!(!is_followed());
        assert!(!batcher.finish(ENTRY_BYTES_TARGET) && !batcher.is_empty());
        assert!(!batcher.finish(ENTRY_BYTES_TARGET) && batcher.is_empty());
    }
}
