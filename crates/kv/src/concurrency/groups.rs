//! Groups of commands that would wait for the same latches, and run as one instead.
//!
//! ```text
//!  no running group has one of my slots --> run alone, at once
//!  otherwise --> follow that group --> when it ends, its followers run as the next group, led by the first of them
//! ```
//!
//! Commands on other keys are not delayed. A group still acquires its latches, so safety does not depend on this
//! module. Followers count as commands in flight, which limits their number.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of requests in a group.
const GROUP_REQUESTS_MAX: usize = 256;
/// A group takes no more requests once they have this many bytes, so that its rows fit in one log entry.
const GROUP_BYTES_MAX: usize = 512 * 1024;

/// What a request `R` has to do to get its answer `A`.
pub(crate) enum Turn<R, A> {
    /// It runs this group, in which it is the first.
    Lead(Group<R, A>),
    /// Another request has run its group.
    Done(A),
}

struct Follower<R, A> {
    request: R,
    slots: Vec<u64>,
    bytes: usize,
    turn: oneshot::Sender<Turn<R, A>>,
}

struct Running<R, A> {
    last_id: u64,
    /// For each slot, the running group that has claimed it last.
    claims: HashMap<u64, u64>,
    /// By the group that they follow.
    followers: HashMap<u64, VecDeque<Follower<R, A>>>,
}

impl<R, A> Running<R, A> {
    /// Claims `slots` for a new group, and returns its id.
    fn claim(&mut self, slots: &[u64]) -> u64 {
        self.last_id += 1;
        let id = self.last_id;
        self.claims.extend(slots.iter().map(|&slot| (slot, id)));
        id
    }
}

/// The running groups of a store, and their followers.
pub(crate) struct Groups<R, A>(Mutex<Running<R, A>>);

impl<R, A> Default for Groups<R, A> {
    fn default() -> Self {
        Self(Mutex::new(Running { last_id: 0, claims: HashMap::new(), followers: HashMap::new() }))
    }
}

/// A running group. Dropping it starts the group of its followers.
pub(crate) struct Group<R, A> {
    groups: Arc<Groups<R, A>>,
    id: u64,
    slots: Vec<u64>,
    /// In the order of their arrival.
    pub(crate) requests: Vec<R>,
    /// Where the answers to all but the first request go.
    others: Vec<oneshot::Sender<Turn<R, A>>>,
}

impl<R, A> Groups<R, A> {
    /// Waits for the turn of a request of `bytes`. `None` if the leader of its group was dropped, perhaps after it had
    /// run the request.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        request: R,
        slots: Vec<u64>,
        bytes: usize,
    ) -> Option<Turn<R, A>> {
        let turn = {
            let mut running = self.0.lock();
            // The newest, so that two series of groups on the same keys become one.
            let ahead = slots.iter().filter_map(|slot| running.claims.get(slot)).max().copied();
            let Some(ahead) = ahead else {
                let (groups, id, requests) = (self.clone(), running.claim(&slots), vec![request]);
                return Some(Turn::Lead(Group { groups, id, slots, requests, others: Vec::new() }));
            };
            let (turn, receiver) = oneshot::channel();
            let followers = running.followers.entry(ahead).or_default();
            followers.push_back(Follower { request, slots, bytes, turn });
            receiver
        };
        turn.await.ok()
    }
}

impl<R, A> Group<R, A> {
    /// Ends the group with one answer for each request, and returns the first.
    pub(crate) fn finish(mut self, answers: impl IntoIterator<Item = A>) -> Option<A> {
        let others = std::mem::take(&mut self.others);
        // The next group starts first, because its round of replication is what limits a hot key.
        drop(self);
        let mut answers = answers.into_iter();
        let own = answers.next();
        for (turn, answer) in others.into_iter().zip(answers) {
            drop(turn.send(Turn::Done(answer)));
        }
        own
    }
}

impl<R, A> Drop for Group<R, A> {
    fn drop(&mut self) {
        let mut running = self.groups.0.lock();
        for slot in &self.slots {
            if running.claims.get(slot) == Some(&self.id) {
                running.claims.remove(slot);
            }
        }
        let Some(mut followers) = running.followers.remove(&self.id) else { return };
        let Some(first) = followers.pop_front() else { return };
        let (mut slots, mut bytes) = (first.slots, first.bytes);
        let (mut requests, mut others) = (vec![first.request], Vec::new());
        while requests.len() < GROUP_REQUESTS_MAX
            && bytes < GROUP_BYTES_MAX
            && let Some(next) = followers.pop_front()
        {
            slots.extend(next.slots);
            bytes += next.bytes;
            requests.push(next.request);
            others.push(next.turn);
        }
        slots.sort_unstable();
        slots.dedup();
        let id = running.claim(&slots);
        if !followers.is_empty() {
            running.followers.insert(id, followers);
        }
        // If the send fails, it drops the new group, which needs the lock.
        drop(running);
        let next = Group { groups: self.groups.clone(), id, slots, requests, others };
        drop(first.turn.send(Turn::Lead(next)));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    type Entering<'g> = BoxFuture<'g, Option<Turn<usize, usize>>>;

    fn follow(groups: &Arc<Groups<usize, usize>>, request: usize, bytes: usize) -> Entering<'_> {
        let mut entering = groups.enter(request, vec![1, 100 + request as u64], bytes).boxed();
        assert!((&mut entering).now_or_never().is_none(), "{request} does not wait");
        entering
    }

    fn lead(entering: impl Future<Output = Option<Turn<usize, usize>>>) -> Group<usize, usize> {
        let Some(Some(Turn::Lead(group))) = entering.now_or_never() else { panic!("no leader") };
        group
    }

    #[test]
    fn followers_run_together_and_other_keys_do_not_wait() {
        let groups = Arc::default();
        let first = lead(Groups::enter(&groups, 0, vec![1, 2], 0));
        let (second, third) = (follow(&groups, 1, 0), follow(&groups, 2, 0));
        drop(lead(groups.enter(9, vec![3], 0)));
        assert_eq!(first.finish([10]), Some(10));
        let next = lead(second);
        assert_eq!(next.requests, [1, 2]);
        assert_eq!(next.finish([11, 12]), Some(11));
        assert!(matches!(third.now_or_never(), Some(Some(Turn::Done(12)))));
        let running = groups.0.lock();
        assert!(running.claims.is_empty() && running.followers.is_empty());
    }

    #[test]
    fn followers_beyond_a_limit_run_in_the_group_after() {
        for (bytes, most) in [(0, GROUP_REQUESTS_MAX), (GROUP_BYTES_MAX / 2, 2)] {
            let groups = Arc::default();
            let first = lead(Groups::enter(&groups, 0, vec![1], 0));
            let mut waiting: Vec<_> = (0..=most).map(|it| follow(&groups, it, bytes)).collect();
            drop(first);
            let full = lead(waiting.remove(0));
            assert_eq!(full.requests.len(), most);
            drop(full);
            assert!(matches!(waiting.remove(0).now_or_never(), Some(None)), "it has no answer");
            assert_eq!(lead(waiting.pop().unwrap()).requests, [most]);
        }
    }
}
