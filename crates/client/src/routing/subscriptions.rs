//! A client's waiting transactions, and the subscription at each store through which it learns of their wake-ups.
//!
//! A wake-up can get lost with the response to a poll. So after any such doubt, the subscription's waiters register again,
//! under a new name of the client.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cribwork_proto::kvrpcpb::wake_up::Cause;
use cribwork_proto::kvrpcpb::{Poll, WakeUp};
use cribwork_types::{Runtime, StoreId, mutant};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What the stores have said about one waiter.
#[derive(Clone, Copy, Default)]
pub(crate) struct News {
    pub(crate) has_changed: bool,
    pub(crate) is_locked: bool,
    pub(crate) is_lost: bool,
    pub(crate) is_outranked: bool,
}

#[derive(Default)]
pub(crate) struct Signal {
    pub(crate) news: Mutex<News>,
    pub(crate) arrived: Notify,
}

impl Signal {
    pub(crate) fn tell(&self, cause: Cause, is_outranked: bool) {
        let mut news = self.news.lock();
        match cause {
            Cause::Changed => news.has_changed = true,
            Cause::Locked => news.is_locked = true,
            Cause::Lost => news.is_lost = true,
        }
        news.is_outranked |= is_outranked;
        self.arrived.notify_one();
    }
}

/// Names a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubscriptionId {
    pub(crate) store: StoreId,
    pub(crate) token: u64,
    subscriber: u64,
}

/// The registration of a waiter in one range.
struct Registration {
    signal: Arc<Signal>,
    subscriber: u64,
    /// Unknown until the store has responded.
    subscription: Option<SubscriptionId>,
}

#[derive(Default)]
struct Subscription {
    waiting: BTreeSet<u64>,
    /// For the next poll.
    ended: Vec<u64>,
}

#[derive(Default)]
struct State {
    subscriber: Option<u64>,
    last_id: u64,
    registrations: BTreeMap<u64, Registration>,
    /// Each has a task that polls.
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
}

#[derive(Default)]
pub(crate) struct Subscriptions(Mutex<State>);

impl Subscriptions {
    /// Prepares a registration. Returns the client's name, and the id.
    pub(crate) fn begin(&self, signal: &Arc<Signal>, runtime: &dyn Runtime) -> (u64, u64) {
        let mut state = self.0.lock();
        let subscriber = *state.subscriber.get_or_insert_with(|| runtime.random_u64());
        state.last_id += 1;
        let id = state.last_id;
        let registration = Registration { signal: signal.clone(), subscriber, subscription: None };
        state.registrations.insert(id, registration);
        (subscriber, id)
    }

    /// Notes that `store` has accepted the registration `id`. Returns its subscription if that needs a task that polls.
    pub(crate) fn accepted(&self, id: u64, store: StoreId, token: u64) -> Option<SubscriptionId> {
        let state = &mut *self.0.lock();
        let registration = state.registrations.get_mut(&id)?;
        // The poll that has failed meanwhile may have taken its wake-up.
        if state.subscriber != Some(registration.subscriber) {
            registration.signal.tell(Cause::Lost, false);
            return None;
        }
        let named = SubscriptionId { store, token, subscriber: registration.subscriber };
        registration.subscription = Some(named);
        let entry = state.subscriptions.entry(named);
        let is_new = matches!(entry, Entry::Vacant(_));
        entry.or_default().waiting.insert(id);
        is_new.then_some(named)
    }

    /// How many registrations the client has.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().registrations.len()
    }

    /// Ends registrations.
    pub(crate) fn end(&self, ids: &[u64]) {
        let state = &mut *self.0.lock();
        for id in ids {
            let named = state.registrations.remove(id).and_then(|it| it.subscription);
            if let Some(subscription) = named.and_then(|it| state.subscriptions.get_mut(&it))
                && subscription.waiting.remove(id)
            {
                subscription.ended.push(*id);
            }
        }
    }

    /// The next poll of a subscription. `None` ends the subscription, because it has nothing to ask or to report.
    pub(crate) fn next_poll(&self, named: SubscriptionId) -> Option<Poll> {
        let mut state = self.0.lock();
        let subscription = state.subscriptions.get_mut(&named)?;
        if subscription.waiting.is_empty() && subscription.ended.is_empty() {
            state.subscriptions.remove(&named);
            return None;
        }
        let ended = std::mem::take(&mut subscription.ended);
        Some(Poll { subscriber: named.subscriber, token: named.token, ended })
    }

    pub(crate) fn deliver(&self, wake_ups: &[WakeUp]) {
        let state = self.0.lock();
        for wake_up in wake_ups {
            if let Some(registration) = state.registrations.get(&wake_up.waiter_id) {
                registration.signal.tell(wake_up.cause(), wake_up.is_outranked);
            }
        }
    }

    /// Ends a subscription whose poll has failed, and makes its waiters register again.
    pub(crate) fn lose(&self, named: SubscriptionId) {
        let mut state = self.0.lock();
        state.subscriber.take_if(|subscriber| *subscriber == named.subscriber);
        let waiting = state.subscriptions.remove(&named).unwrap_or_default().waiting;
        let lost = waiting.iter().filter_map(|id| state.registrations.get(id));
        for registration in lost.filter(|_| !mutant!("lost-poll-unnoticed")) {
            registration.signal.tell(Cause::Lost, false);
        }
    }
}
