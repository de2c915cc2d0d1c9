//! A bounded cache whose readers share one fetch.
//!
//! Only a read starts a fetch, so nothing runs while no page is open. The fetch is a task of its own: it continues when
//! its readers stop waiting, and a later reader gets the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long readers wait for a fetch, from its start.
const PATIENCE: Duration = Duration::from_millis(350);
/// The same between distant nodes, in round trips. A fetch may first need a TCP and a TLS handshake.
const PATIENCE_ROUND_TRIPS: u32 = 4;
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a failure is reused.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// For this long after a fetch has hung, readers do not wait for the next one.
const HUNG_FOR: Duration = Duration::from_secs(5);
/// How long an expired value still counts as current while its replacement is being fetched.
const GRACE: Duration = Duration::from_secs(1);
const TIMED_OUT: ServerError = ServerError::Timeout { what: "the request" };

/// What limits a reader's wait.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) deadline: Duration,
    /// To the furthest peer.
    pub(super) round_trip: Duration,
}

/// What a read returns. It has a value, an error or both.
pub(crate) struct Reading<V> {
    /// The newest value that was fetched.
    pub(crate) last: Option<Arc<V>>,
    /// The age of `last`; zero without one.
    pub(crate) age: Duration,
    /// Why `last` is absent or out of date.
    pub(crate) error: Option<ServerError>,
}

impl<V> Reading<V> {
    pub(super) fn failed(error: ServerError) -> Self {
        Self { last: None, age: Duration::ZERO, error: Some(error) }
    }

    /// The value, unless it is out of date.
    pub(crate) fn current(&self) -> Option<&V> {
        self.last.as_deref().filter(|_| self.error.is_none())
    }

    /// Drops the value if it is out of date.
    pub(crate) fn only_current(self) -> Self {
        match self.error {
            Some(error) => Self::failed(error),
            None => self,
        }
    }
}

/// The state of one key. Times are those of [`Runtime::now`].
struct Slot<V> {
    last: Option<(Arc<V>, Duration)>,
    error: Option<ServerError>,
    expires: Duration,
    hung_until: Duration,
    /// Set while a fetch runs: until when readers wait for it.
    awaited_until: Option<Duration>,
}

impl<V> Slot<V> {
    fn new() -> Self {
        let (expires, hung_until) = (Duration::ZERO, Duration::ZERO);
        Self { last: None, error: None, expires, hung_until, awaited_until: None }
    }

    /// Returns true if the caller must fetch.
    fn begin(&mut self, now: Duration, patience: Duration) -> bool {
        let is_due = self.awaited_until.is_none() && now >= self.expires;
        if is_due {
            self.awaited_until = Some(if now < self.hung_until { now } else { now + patience });
        }
        is_due
    }

    fn succeed(&mut self, lifetime: Duration, value: V, now: Duration) {
        *self = Self { last: Some((Arc::new(value), now)), expires: now + lifetime, ..Self::new() };
    }

    fn fail(&mut self, error: ServerError, started: Duration, now: Duration) {
        self.error = Some(error);
        self.expires = now + RETRY_AFTER;
        self.hung_until = if now >= started + PATIENCE { now + HUNG_FOR } else { now };
        self.awaited_until = None;
    }

    fn reading(&self, now: Duration) -> Reading<V> {
        let is_overdue = self.last.is_none() || now > self.expires + GRACE;
        Reading {
            last: self.last.as_ref().map(|(value, _)| value.clone()),
            age: self.last.as_ref().map_or(Duration::ZERO, |(_, at)| now.saturating_sub(*at)),
            error: self.error.clone().or(is_overdue.then_some(TIMED_OUT)),
        }
    }
}

/// The cached results of one kind of call.
pub(super) struct Poll<K, V> {
    keys_max: usize,
    /// How long a value is reused.
    lifetime: fn(&V) -> Duration,
    slots: Mutex<BTreeMap<K, watch::Sender<Slot<V>>>>,
}

impl<K: Ord + Clone, V: Send + Sync + 'static> Poll<K, V> {
    pub(super) fn new(keys_max: usize, lifetime: fn(&V) -> Duration) -> Self {
        Self { keys_max, lifetime, slots: Mutex::default() }
    }

    /// Forgets all values, and ignores the fetches that are running.
    pub(super) fn clear(&self) {
        self.slots.lock().clear();
    }

    /// Starts `fetch` at once if `key` needs it. The returned future completes by `deadline`.
    pub(super) fn read(
        &self,
        runtime: Arc<dyn Runtime>,
        Wait { deadline, round_trip }: Wait,
        key: K,
        fetch: BoxFuture<Result<V, ServerError>>,
    ) -> BoxFuture<Reading<V>> {
        let Some(slot) = self.slot(key) else {
            let busy = ServerError::Busy { what: "the console's list of polls" };
            return Box::pin(std::future::ready(Reading::failed(busy)));
        };
        let (mut updates, started) = (slot.subscribe(), runtime.now());
        let patience = PATIENCE.max(PATIENCE_ROUND_TRIPS * round_trip);
        if slot.send_if_modified(|it| it.begin(started, patience)) {
            let (clock, lifetime) = (runtime.clone(), self.lifetime);
            runtime.spawn_request(Box::pin(async move {
                let result = clock.timeout(FETCH_TIMEOUT, fetch).await.unwrap_or(Err(TIMED_OUT));
                slot.send_modify(|it| match result {
                    Ok(value) => it.succeed(lifetime(&value), value, clock.now()),
                    Err(error) => it.fail(error, started, clock.now()),
                });
            }));
        }
        Box::pin(async move {
            let until = updates.borrow_and_update().awaited_until.unwrap_or_default();
            let wait = until.min(deadline).saturating_sub(runtime.now());
            if !wait.is_zero() {
                // In either case, the slot has the outcome.
                _ = runtime.timeout(wait, updates.changed()).await;
            }
            updates.borrow().reading(runtime.now())
        })
    }

    /// Finds or adds a slot, in place of the oldest one if need be. Returns `None` if all are being fetched.
    fn slot(&self, key: K) -> Option<watch::Sender<Slot<V>>> {
        let mut slots = self.slots.lock();
        if slots.len() >= self.keys_max && !slots.contains_key(&key) {
            let idle = slots.iter().filter(|(_, slot)| slot.borrow().awaited_until.is_none());
            let oldest = idle.min_by_key(|(_, slot)| slot.borrow().expires)?.0.clone();
            slots.remove(&oldest);
        }
        Some(slots.entry(key).or_insert_with(|| watch::Sender::new(Slot::new())).clone())
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use cribwork_testkit::TestRuntime;
    use futures::FutureExt;
    use tokio::time::advance;

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(1);
    const NEARBY: Wait = Wait { deadline: Duration::MAX, round_trip: Duration::ZERO };

    struct Fixture(Poll<u8, u8>, Arc<dyn Runtime>);

    impl Fixture {
        fn new() -> Self {
            Self(Poll::new(2, |_| LIFETIME), TestRuntime::new())
        }

        fn read(&self, key: u8, value: u8) -> BoxFuture<Reading<u8>> {
            self.0.read(self.1.clone(), NEARBY, key, Box::pin(ready(Ok(value))))
        }

        fn hang(&self, key: u8) -> BoxFuture<Reading<u8>> {
            self.0.read(self.1.clone(), NEARBY, key, Box::pin(pending()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_a_fetch_until_its_value_expires() {
        let it = Fixture::new();
        let (first, second) = (it.read(0, 1), it.read(0, 2));
        assert_eq!(second.await.current(), Some(&1));
        assert_eq!(first.await.current(), Some(&1));
        advance(LIFETIME / 2).await;
        let cached = it.read(0, 3).await;
        assert_eq!((cached.current(), cached.age), (Some(&1), LIFETIME / 2));
        advance(LIFETIME).await;
        assert_eq!(it.read(0, 4).await.current(), Some(&4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_source_delays_only_the_first_reader() {
        let it = Fixture::new();
        it.read(0, 1).await;
        advance(LIFETIME + GRACE).await;
        let started = it.1.now();
        let late = it.hang(0).await;
        assert!(it.1.now() - started < Duration::from_millis(500));
        assert_eq!((late.current(), late.last.as_deref()), (None, Some(&1)));
        for _ in 0..100 {
            advance(Duration::from_millis(200)).await;
            assert!(it.hang(0).now_or_never().unwrap().error.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_and_fetches_are_bounded() {
        let it = Fixture::new();
        for key in 0..3 {
            it.read(key, 1).await;
            advance(LIFETIME / 10).await;
        }
        assert_eq!(it.read(1, 2).await.current(), Some(&1));
        assert_eq!(it.read(0, 2).await.current(), Some(&2));
        let _running = (it.hang(3), it.hang(4));
        assert!(matches!(it.read(5, 1).await.error, Some(ServerError::Busy { .. })));
    }
}
