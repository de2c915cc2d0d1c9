//! A bounded channel with many senders and one receiver.
//!
//! Unlike tokio's, a send to a channel with room always completes on its first poll. [`crate::raft::inbound`] relies on
//! that to keep requests in order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem::take;
use std::sync::Arc;
use std::task::{Poll, Waker};

use cribwork_types::mutant;
use openraft::OptionalSend;
use openraft::async_runtime::{
    Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use parking_lot::MutexGuard;

use crate::sync::Mutex;

/// An empty queue frees a buffer with more slots than this.
const IDLE_SLOTS_MAX: usize = 64;

pub(crate) struct Channel;

struct State<T> {
    queue: VecDeque<T>,
    limit: usize,
    senders: usize,
    is_received: bool,
    receiver: Option<Waker>,
    /// The tasks that wait for room.
    blocked: Vec<Waker>,
}

type Shared<T> = Arc<Mutex<State<T>>>;

pub(crate) struct Sender<T>(Shared<T>);
pub(crate) struct WeakSender<T>(Shared<T>);
pub(crate) struct Receiver<T>(Shared<T>);

impl Mpsc for Channel {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(limit: usize) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Mutex::new(State {
            queue: VecDeque::new(),
            limit,
            senders: 1,
            is_received: true,
            receiver: None,
            blocked: Vec::new(),
        }));
        (Sender(shared.clone()), Receiver(shared))
    }
}

fn wake_receiver<T>(mut state: MutexGuard<'_, State<T>>) {
    let receiver = state.receiver.take();
    drop(state);
    receiver.into_iter().for_each(Waker::wake);
}

fn wake_senders<T>(mut state: MutexGuard<'_, State<T>>) {
    let blocked = take(&mut state.blocked);
    drop(state);
    blocked.into_iter().for_each(Waker::wake);
}

impl<T: OptionalSend> MpscSender<Channel, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + OptionalSend {
        let mut message = Some(message);
        poll_fn(move |context| {
            let mut state = self.0.lock();
            if state.is_received && state.queue.len() >= state.limit {
                if !state.blocked.iter().any(|waker| waker.will_wake(context.waker())) {
                    state.blocked.push(context.waker().clone());
                }
                return Poll::Pending;
            }
            let message = message.take().expect("a completed send is not polled again");
            if !state.is_received {
                return Poll::Ready(Err(SendError(message)));
            }
            if mutant!("receiver-woken-before-message") {
                wake_receiver(state);
                self.0.lock().queue.push_back(message);
                return Poll::Ready(Ok(()));
            }
            state.queue.push_back(message);
            wake_receiver(state);
            Poll::Ready(Ok(()))
        })
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        if state.senders == 0 {
            wake_receiver(state);
        }
    }
}

impl<T: OptionalSend> MpscWeakSender<Channel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(self.0.clone())
        })
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Receiver<T> {
    /// Takes the next message. If none is queued, the next send wakes `waker`.
    fn pop(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.0.lock();
        let Some(message) = state.queue.pop_front() else {
            if state.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            match (&mut state.receiver, waker) {
                (Some(known), Some(waker)) => known.clone_from(waker),
                (empty @ None, waker) => *empty = waker.cloned(),
                (Some(_), None) => {}
            }
            return Err(TryRecvError::Empty);
        };
        if state.queue.is_empty() {
            // This also rewinds the ring, so that the next message reuses the first slot.
            state.queue.clear();
            if state.queue.capacity() > IDLE_SLOTS_MAX {
                state.queue = VecDeque::new();
            }
        }
        wake_senders(state);
        Ok(message)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        poll_fn(|context| match self.pop(Some(context.waker())) {
            Err(TryRecvError::Empty) => Poll::Pending,
            result => Poll::Ready(result.ok()),
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.pop(None)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_received = false;
        // Dropped after the lock is released, because a message may hold a sender of this channel.
        let _unread = (take(&mut state.queue), state.receiver.take());
        wake_senders(state);
    }
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::threads::{block_on, explore, join};
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_send_with_room_completes_at_once_however_many_precede_it() {
        let (sender, mut receiver) = Channel::channel(1000);
        for number in 0..1000 {
            assert!(matches!(sender.send(number).now_or_never(), Some(Ok(()))));
        }
        assert!(sender.send(1000).now_or_never().is_none(), "the channel is full");
        assert!((0..1000).all(|number| receiver.try_recv().ok() == Some(number)));
        assert_eq!(receiver.0.lock().queue.capacity(), 0, "the burst's buffer is freed");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    #[expect(clippy::disallowed_methods, reason = "the test needs real threads")]
    async fn blocked_senders_lose_no_message_and_keep_their_order() {
        let (sender, mut receiver) = Channel::channel(2);
        let send = |(task, sender): (usize, Sender<_>)| {
            tokio::spawn(async move {
                for number in 0..2000 {
                    assert!(sender.send((task, number)).await.is_ok());
                }
            })
        };
        let tasks: Vec<_> = std::iter::repeat_n(sender, 4).enumerate().map(send).collect();
        let mut next = [0; 4];
        while let Some((task, number)) = receiver.recv().await {
            assert_eq!(std::mem::replace(&mut next[task], number + 1), number);
        }
        assert_eq!(next, [2000; 4]);
        assert!(join_all(tasks).await.iter().all(Result::is_ok));
    }

    #[tokio::test]
    async fn dropping_the_receiver_drops_the_messages_and_fails_blocked_senders() {
        let (sender, receiver) = Channel::channel(1);
        let message = Arc::new(());
        assert!(sender.send(message.clone()).await.is_ok());
        let (blocked, ()) =
            tokio::join!(biased; sender.send(Arc::new(())), async { drop(receiver) });
        assert!(blocked.is_err());
        assert_eq!(Arc::strong_count(&message), 1);
    }

    #[test]
    fn no_wake_up_is_lost_between_threads() {
        explore(|| {
            let (sender, mut receiver) = Channel::channel(1);
            let send = |number| assert!(block_on(sender.send(number)).is_ok());
            let ((), first) = join(|| send(1), || receiver.recv().now_or_never().flatten());
            let is_asleep = sender.0.lock().receiver.is_some();
            assert!(!is_asleep, "the receiver sleeps although a message is queued");
            assert_eq!(first.or_else(|| receiver.try_recv().ok()), Some(1));
        });
        // The sender waits for room, and then closes the channel. A lost wake-up is a deadlock.
        explore(|| {
            let (sender, mut receiver) = Channel::channel(1);
            let send = move || (0..3).all(|number| block_on(sender.send(number)).is_ok());
            let receive = || std::iter::from_fn(|| block_on(receiver.recv())).collect();
            assert_eq!(join(send, receive), (true, vec![0, 1, 2]));
        });
    }
}
