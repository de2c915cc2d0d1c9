//! A channel that holds one value, and tells its receivers when it changes.

use std::any::type_name;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use cribwork_types::mutant;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};

use crate::sync::RwLock;

pub(crate) struct Channel;

struct State<T> {
    value: T,
    /// The number of changes.
    version: u64,
    senders: usize,
    receivers: usize,
    /// The id of the newest receiver.
    last_id: u64,
    /// The receivers that have waited since the last change, by id. Each has at most one entry.
    waiting: Vec<(u64, Waker)>,
}

impl<T> State<T> {
    /// Waking only schedules a task, so it is safe under the lock.
    fn wake(&mut self) {
        self.waiting.drain(..).for_each(|(_, waker)| waker.wake());
    }

    fn note_change(&mut self) {
        self.version += 1;
        self.wake();
    }
}

type Shared<T> = Arc<RwLock<State<T>>>;

pub(crate) struct Sender<T>(Shared<T>);

pub(crate) struct Receiver<T> {
    shared: Shared<T>,
    id: u64,
    /// The last version that this receiver has seen.
    seen: u64,
}

impl Watch for Channel {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = MappedRwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let state =
            State { value, version: 0, senders: 1, receivers: 0, last_id: 0, waiting: Vec::new() };
        let sender = Sender(Arc::new(RwLock::new(state)));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

fn value_of<T>(state: RwLockReadGuard<'_, State<T>>) -> MappedRwLockReadGuard<'_, T> {
    RwLockReadGuard::map(state, |state| &state.value)
}

/// True for openraft's data metrics. It compares and copies them in every turn of its core, but its full metrics have the
/// same figures, so nothing reads them. If openraft renames the type, only that saving is lost.
fn is_unread<T>() -> bool {
    type_name::<T>().starts_with("openraft::metrics::raft_metrics::RaftDataMetrics<")
}

impl<T: OptionalSend + OptionalSync> WatchSender<Channel, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        let mut state = self.0.write();
        if state.receivers == 0 {
            return Err(SendError(value));
        }
        if mutant!("change-noted-before-value") {
            state.note_change();
            drop(state);
            self.0.write().value = value;
            return Ok(());
        }
        state.value = value;
        state.note_change();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        if is_unread::<T>() {
            return false;
        }
        let mut state = self.0.write();
        let is_modified = modify(&mut state.value);
        if is_modified {
            state.note_change();
        }
        is_modified
    }

    fn borrow_watched(&self) -> MappedRwLockReadGuard<'_, T> {
        value_of(self.0.read())
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.write().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.write();
        state.senders -= 1;
        if state.senders == 0 {
            state.wake();
        }
    }
}

impl<T> Receiver<T> {
    /// A receiver that has seen version `seen`, or else the current one.
    fn new(shared: &Shared<T>, seen: Option<u64>) -> Self {
        let mut state = shared.write();
        state.receivers += 1;
        state.last_id += 1;
        Self { shared: shared.clone(), id: state.last_id, seen: seen.unwrap_or(state.version) }
    }

    fn poll_changed(&mut self, context: &Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut state = self.shared.write();
        if state.version != self.seen {
            self.seen = state.version;
            return Poll::Ready(Ok(()));
        }
        if state.senders == 0 {
            return Poll::Ready(Err(RecvError(())));
        }
        match state.waiting.iter_mut().find(|(id, _)| *id == self.id) {
            Some((_, waker)) => waker.clone_from(context.waker()),
            None => state.waiting.push((self.id, context.waker().clone())),
        }
        Poll::Pending
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> MappedRwLockReadGuard<'_, T> {
        value_of(self.shared.read())
    }

    fn borrow_and_update(&mut self) -> MappedRwLockReadGuard<'_, T> {
        let state = self.shared.read();
        self.seen = state.version;
        value_of(state)
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, Some(self.seen))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.write();
        state.receivers -= 1;
        state.waiting.retain(|(id, _)| *id != self.id);
    }
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::threads::{block_on, explore, join};
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_the_data_metrics_are_left_unchanged() {
        type Types = crate::raft::types::Types<crate::raft::RaftRuntime>;
        assert!(is_unread::<openraft::metrics::RaftDataMetrics<Types>>());
        assert!(!is_unread::<openraft::metrics::RaftMetrics<Types>>());
    }

    #[test]
    fn abandoned_waits_do_not_accumulate() {
        let (sender, mut receiver) = Channel::channel(0);
        for _ in 0..100 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.read().waiting.len(), 1);
    }

    #[tokio::test]
    async fn the_last_change_is_seen_before_the_close() {
        let (sender, mut receiver) = Channel::channel(0);
        assert!(sender.send(7).is_ok());
        drop(sender);
        assert!(receiver.clone().changed().await.is_ok(), "a clone has seen no more");
        assert!(receiver.changed().await.is_ok());
        assert!(receiver.changed().await.is_err());
        assert_eq!(*receiver.borrow_watched(), 7);
    }

    #[test]
    fn receivers_on_other_threads_see_the_last_value() {
        explore(|| {
            let (sender, receiver) = Channel::channel(0);
            let follow = || {
                let (mut receiver, mut last) = (receiver.clone(), 0);
                while block_on(receiver.changed()).is_ok() {
                    last = *receiver.borrow_and_update();
                }
                last
            };
            let send = move || (1..=2).all(|value| sender.send(value).is_ok());
            let seen = join(send, || join(follow, follow));
            assert_eq!(seen, (true, (2, 2)), "a receiver missed the last value");
        });
    }
}
