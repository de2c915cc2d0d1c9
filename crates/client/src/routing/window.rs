//! The send window of one store: it bounds the requests in flight, and orders those that wait for room.
//!
//! Under lasting overload, strict arrival order would send each request just before its caller gives up. So a waiting
//! request becomes *stale* after a while. Fresh requests go in the order in which they would become stale. Stale ones
//! go only if no fresh one waits, the newest first.
//!
//! New writes also have a limit of their own, which shrinks while the store refuses them or responds too late. The excess
//! then waits here, where it costs the store nothing and cannot end with an unknown outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::Runtime;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Most requests in flight to one store.
pub(crate) const WINDOW_REQUESTS_MAX: usize = 1024;
/// No request is sent while this many bytes are in flight. Its own size is ignored, so that a large one cannot starve.
const WINDOW_BYTES_MAX: usize = 4 << 20;
/// A new write costs this, and its bytes.
pub(super) const WRITE_COST: usize = 4 << 10;
/// The limit on the cost of new writes in flight. At its largest, the other limits are reached first.
const WRITES_MIN: usize = 32 * WRITE_COST;
const WRITES_MAX: usize = WINDOW_REQUESTS_MAX * WRITE_COST + WINDOW_BYTES_MAX;
/// That limit loses one part in this many for each write that the store could not serve.
const SHRINK_DIVISOR: usize = 8;
/// It grows by the cost of each served write divided by this.
const GROWTH_DIVISOR: usize = 16;
/// Most requests that wait for room. Further ones back off.
const WAITING_MAX: usize = 64 * 1024;
/// A store counts as busy for this long after it has responded while requests were waiting.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// What a request takes of a window.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    /// 1, or 0 if only its bytes count.
    pub(super) requests: usize,
    pub(super) bytes: usize,
    /// 0 unless it is a new write.
    pub(super) write_cost: usize,
}

impl Load {
    /// The index of its queue in [`State::waiting`].
    fn queue(self) -> usize {
        usize::from(self.write_cost > 0)
    }
}

/// What an attempt has shown about the store's load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Feedback {
    /// Nothing: the attempt has failed for another reason, or its caller has left.
    None,
    Served,
    /// The store has refused the request as busy, or has not responded in time.
    Overloaded,
}

/// When a waiting request becomes stale (`None` if it goes before all others), and the number of its arrival.
type Place = (Option<Duration>, u64);

#[derive(Default)]
struct State {
    used: Load,
    /// How far the limit for new writes is below [`WRITES_MAX`].
    shrunk_by: usize,
    /// New writes have the second queue, so that other requests pass them while only their limit is reached.
    waiting: [BTreeMap<Place, (Load, oneshot::Sender<()>)>; 2],
    arrivals: u64,
    busy_until: Duration,
    is_closed: bool,
}

impl State {
    fn waiting_count(&self) -> usize {
        self.waiting[0].len() + self.waiting[1].len()
    }

    fn has_room_for_writes(&self) -> bool {
        self.used.write_cost < WRITES_MAX - self.shrunk_by
    }

    fn try_add(&mut self, load: Load) -> bool {
        let has_room = self.used.bytes < WINDOW_BYTES_MAX
            && self.used.requests + load.requests <= WINDOW_REQUESTS_MAX
            && (load.write_cost == 0 || self.has_room_for_writes());
        if has_room {
            self.used.requests += load.requests;
            self.used.bytes += load.bytes;
            self.used.write_cost += load.write_cost;
        }
        has_room
    }

    fn remove(&mut self, load: Load, feedback: Feedback) {
        self.used.requests -= load.requests;
        self.used.bytes -= load.bytes;
        self.used.write_cost -= load.write_cost;
        if feedback == Feedback::Served {
            self.shrunk_by = self.shrunk_by.saturating_sub(load.write_cost / GROWTH_DIVISOR);
        } else if feedback == Feedback::Overloaded && load.write_cost > 0 {
            let limit = WRITES_MAX - self.shrunk_by;
            self.shrunk_by = WRITES_MAX - (limit - limit / SHRINK_DIVISOR).max(WRITES_MIN);
        }
    }

    fn next_in_line(&self, now: Duration) -> Option<(Place, Load)> {
        let queues = &self.waiting[..=usize::from(self.has_room_for_writes())];
        let first = queues[0].first_key_value().filter(|(place, _)| place.0.is_none());
        let fresh = || {
            let heads = queues.iter().filter_map(|it| it.range((Some(now), u64::MAX)..).next());
            heads.min_by_key(|(place, _)| **place)
        };
        let newest =
            || queues.iter().filter_map(BTreeMap::last_key_value).max_by_key(|(place, _)| **place);
        let (place, (load, _)) = first.or_else(fresh).or_else(newest)?;
        Some((*place, *load))
    }

    fn admit_waiting(&mut self, now: Duration) {
        while let Some((place, load)) = self.next_in_line(now)
            && self.try_add(load)
            && let Some((_, turn)) = self.waiting[load.queue()].remove(&place)
        {
            // If the caller is just leaving, its permit returns the room.
            let _ = turn.send(());
        }
    }
}

/// The requests that are in flight to one store, and those that wait.
#[derive(Default)]
pub(super) struct Window {
    state: Mutex<State>,
}

/// One request's room in a window, or its place in the queue. Dropping it frees either.
pub(super) struct Permit<'w> {
    window: &'w Window,
    runtime: &'w dyn Runtime,
    load: Load,
    place: Option<Place>,
    /// True once the store has responded.
    pub(super) is_answered: bool,
    pub(super) feedback: Feedback,
}

impl Window {
    /// Takes room if that needs no wait.
    pub(super) fn try_enter<'w>(
        &'w self,
        runtime: &'w dyn Runtime,
        load: Load,
    ) -> Option<Permit<'w>> {
        let mut state = self.state.lock();
        if state.is_closed || !state.try_add(load) {
            return None;
        }
        Some(self.permit(runtime, load, None))
    }

    fn permit<'w>(
        &'w self,
        runtime: &'w dyn Runtime,
        load: Load,
        place: Option<Place>,
    ) -> Permit<'w> {
        Permit { window: self, runtime, load, place, is_answered: false, feedback: Feedback::None }
    }

    /// Waits for room. A request that is never stale goes before all others. Returns `None` if too many wait, or if the
    /// window is closed.
    pub(super) async fn enter<'w>(
        &'w self,
        runtime: &'w dyn Runtime,
        load: Load,
        stale_at: Option<Duration>,
    ) -> Option<Permit<'w>> {
        let (turn, admitted) = oneshot::channel();
        let place = {
            let mut state = self.state.lock();
            if state.is_closed || state.waiting_count() >= WAITING_MAX {
                return None;
            }
            state.arrivals += 1;
            let place = (stale_at, state.arrivals);
            state.waiting[load.queue()].insert(place, (load, turn));
            state.admit_waiting(runtime.now());
            place
        };
        let permit = self.permit(runtime, load, Some(place));
        admitted.await.ok()?;
        let is_open = !self.state.lock().is_closed;
        is_open.then_some(permit)
    }

    /// Ends every wait, because the channel has failed.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.waiting = Default::default();
    }

    /// True if the store is working through a backlog of this client's requests.
    pub(super) fn is_busy(&self, now: Duration) -> bool {
        now < self.state.lock().busy_until
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        let queue = self.load.queue();
        if state.is_closed
            || self.place.is_some_and(|it| state.waiting[queue].remove(&it).is_some())
        {
            return;
        }
        state.remove(self.load, self.feedback);
        if state.waiting_count() == 0 {
            return;
        }
        let now = self.runtime.now();
        if self.is_answered {
            state.busy_until = now + BUSY_FOR;
        }
        state.admit_waiting(now);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::testing::TestRuntime;

    const ALL: Load = Load { requests: 1, bytes: WINDOW_BYTES_MAX, write_cost: 0 };
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn fresh_requests_go_oldest_first_and_then_stale_ones_newest_first() {
        let (runtime, window) = (TestRuntime::new(), Window::default());
        let (runtime, window, order) = (&*runtime, &window, &Mutex::new(Vec::new()));
        let full = window.try_enter(runtime, ALL).unwrap();
        let waits =
            [Some(1), Some(2), Some(4), Some(5), None].map(|stale_s: Option<u64>| async move {
                let _permit = window.enter(runtime, ALL, stale_s.map(Duration::from_secs)).await;
                order.lock().push(stale_s);
            });
        let release = async move {
            runtime.sleep(3 * SECOND).await;
            drop(full);
        };
        futures::join!(futures::future::join_all(waits), release);
        assert_eq!(*order.lock(), [None, Some(4), Some(5), Some(2), Some(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_room_for_new_writes_follows_what_the_store_serves() {
        let (runtime, window) = (TestRuntime::new(), Window::default());
        let read = Load { requests: 1, bytes: 0, write_cost: 0 };
        let write = Load { write_cost: WRITE_COST, ..read };
        // Fills the window, and returns how many requests had room.
        let round = |load, feedback| {
            let mut permits =
                Vec::from_iter(std::iter::from_fn(|| window.try_enter(&*runtime, load)));
            permits.iter_mut().for_each(|permit| permit.feedback = feedback);
            permits.len()
        };
        assert_eq!(round(read, Feedback::Overloaded), WINDOW_REQUESTS_MAX);
        assert_eq!(round(write, Feedback::None), WINDOW_REQUESTS_MAX);
        assert_eq!(round(write, Feedback::Overloaded), WINDOW_REQUESTS_MAX);
        assert_eq!(round(read, Feedback::Served), WINDOW_REQUESTS_MAX);
        assert_eq!([(); 3].map(|()| round(write, Feedback::Served)), [32, 34, 37]);
        (0..60).for_each(|_| _ = round(write, Feedback::Served));
        assert_eq!(round(write, Feedback::None), WINDOW_REQUESTS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_passes_writes_that_wait_only_for_their_own_limit() {
        let (runtime, window) = (TestRuntime::new(), Window::default());
        let write = Load { requests: 1, bytes: 0, write_cost: WRITES_MAX };
        let [first_write, large] = [write, ALL].map(|it| window.try_enter(&*runtime, it).unwrap());
        let mut write = Box::pin(window.enter(&*runtime, write, Some(SECOND)));
        let mut read = Box::pin(window.enter(&*runtime, Load::default(), Some(2 * SECOND)));
        assert!(write.as_mut().now_or_never().is_none() && read.as_mut().now_or_never().is_none());
        drop(large);
        assert!(read.now_or_never().is_some() && write.as_mut().now_or_never().is_none());
        drop(first_write);
        assert!(write.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_leaves_keeps_no_room_and_closing_ends_every_wait() {
        let (runtime, window) = (TestRuntime::new(), Window::default());
        let full = window.try_enter(&*runtime, ALL).unwrap();
        assert!(window.enter(&*runtime, ALL, None).now_or_never().is_none());
        let mut admitted = Box::pin(window.enter(&*runtime, ALL, None));
        assert!(admitted.as_mut().now_or_never().is_none());
        drop(full);
        assert!(window.try_enter(&*runtime, ALL).is_none());
        drop(admitted);

        let _full = window.try_enter(&*runtime, ALL).unwrap();
        let mut waiting = Box::pin(window.enter(&*runtime, ALL, None));
        assert!(waiting.as_mut().now_or_never().is_none());
        window.close();
        assert!(waiting.await.is_none());
    }
}
