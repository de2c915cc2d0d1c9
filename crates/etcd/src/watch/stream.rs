//! The state of one `Watch` call: its watchers, its requests, and the order of its responses.

use std::collections::VecDeque;
use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::Caller;
use cribwork_namespace::limits::KEY_BYTES_MAX;
use cribwork_namespace::{Failure, FailureKind};
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use cribwork_types::mutant;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tokio::sync::watch::Receiver;
use tonic::Status;

use super::pages;
use super::set::Watchers;
use super::turn::Turn;
use super::watcher::Watcher;
use crate::client::Client;
use crate::errors::{invalid, status};
use crate::hub::{Page, Polled, Subscription};
use crate::log::Values;
use crate::reply_memory::{ReplyMemory, is_no_room};

/// Maximum number of watchers on one stream, and on one node.
const STREAM_WATCHERS_MAX: usize = 16 * 1024;
const NODE_WATCHERS_MAX: i64 = 256 * 1024;
/// The pause before the stream tries again what its user's rate, or the node's load, has delayed.
const RATE_PAUSE: Duration = Duration::from_millis(100);
/// The id of a refused watcher, and of a response for all watchers.
const NO_ID: i64 = -1;
/// The call's name in the audit log.
const CALL: &str = "/etcdserverpb.Watch/Watch";

pub(crate) type Requests = BoxStream<'static, Result<WatchRequest, Status>>;
pub(crate) type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

/// Serves a stream. It goes on after the last request.
pub(crate) fn open(client: Client, requests: Requests) -> Responses {
    let watch = Box::new(WatchStream {
        subscription: client.subscribe(),
        notify_at: client.parts().runtime.now() + client.parts().progress_interval,
        policy_changes: client.caller.as_ref().map(Caller::policy_changes),
        memory: ReplyMemory::new(client.admission()),
        client,
        requests: requests.chain(stream::pending()).boxed(),
        request: None,
        watchers: Watchers::default(),
        next_id: 0,
        outbox: VecDeque::new(),
        delivery: None,
        progress_due: None,
        read_log_last: false,
        turn: Turn::default(),
    });
    let next = move |watch: Option<Box<WatchStream>>| async move {
        let mut watch = watch?;
        let response = match watch.ready_response() {
            Some(response) => Ok(response),
            // Boxed, so that the large future is built once for a page, and not for each watcher.
            None => Box::pin(watch.next_response()).await,
        };
        let watch = response.is_ok().then_some(watch);
        Some((response, watch))
    };
    stream::unfold(Some(watch), next).boxed()
}

/// A page that is being sent.
struct Delivery {
    page: Page,
    previous: Values,
    /// The watchers that have not had it, the last first.
    ids: Vec<i64>,
}

struct WatchStream {
    client: Client,
    subscription: Subscription,
    /// `None` if the caller is never checked.
    policy_changes: Option<Receiver<()>>,
    requests: Requests,
    /// A request that has been received, and not handled.
    request: Option<WatchRequest>,
    watchers: Watchers,
    next_id: i64,
    /// Responses that are built: the fragments of one, or at most one for each watcher.
    outbox: VecDeque<WatchResponse>,
    delivery: Option<Delivery>,
    /// That of the page that is being loaded or sent.
    memory: Arc<ReplyMemory>,
    /// A progress request waits until all watchers have reached this revision.
    progress_due: Option<i64>,
    /// When the period of progress notifications ends.
    notify_at: Duration,
    /// Watchers that read the log take turns with those that read the ring.
    read_log_last: bool,
    turn: Turn,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.watchers.all(&mut self.turn).for_each(|(_, it)| self.subscription.remove(&it.keys));
        self.client.parts().metrics.watchers.dec_by(self.watchers.len() as i64);
        self.client.hub.traffic.watchers.dec_by(self.watchers.len() as i64);
    }
}

impl WatchStream {
    /// The next response, if it needs no waiting.
    fn ready_response(&mut self) -> Option<WatchResponse> {
        while self.outbox.is_empty() && !self.turn.is_over() && self.deliver_to_next() {}
        self.outbox.pop_front()
    }

    async fn next_response(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.ready_response() {
                return Ok(response);
            }
            // The page may not have reached all its watchers yet.
            if self.turn.is_over() {
                self.turn.pass().await;
                continue;
            }
            if self.request.is_none() {
                self.request = self.requests.next().now_or_never().flatten().transpose()?;
            }
            let had_request = self.request.is_some();
            let worked = self.work().await;
            if self.delivery.is_none() {
                self.memory.settle(0);
            }
            match worked {
                Ok(true) => {}
                Ok(false) if (had_request && self.request.is_none()) || !self.outbox.is_empty() => {
                }
                Ok(false) => self.wait().await?,
                // Nothing has changed, and the call has paused already.
                Err(it) if matches!(it.kind, FailureKind::NoLeader | FailureKind::Undetermined) => {
                }
                // Clients do not resume a stream that has ended with this error.
                Err(it) if it.kind == FailureKind::TooManyRequests => self.back_off(it).await,
                Err(failure) => return Err(status(failure)),
            }
        }
    }

    /// Waits for the memory that a page has lacked, or pauses after another refusal.
    async fn back_off(&mut self, refusal: Failure) {
        // The page may be larger than was known, and each refusal makes it start over.
        let (requester, bytes) = (self.client.requester(), 2 * self.memory.refused_bytes());
        if !is_no_room(&refusal)
            || self.client.reserve(&self.memory, requester, bytes).await.is_err()
        {
            self.client.parts().runtime.sleep(RATE_PAUSE).await;
        }
    }

    /// Handles a request and loads a page, if there are any. Returns false if no watcher is behind.
    async fn work(&mut self) -> Result<bool, Failure> {
        self.handle_request().await?;
        let polled = self.poll();
        self.report_progress(polled.last);
        self.load(polled).await
    }

    async fn handle_request(&mut self) -> Result<(), Failure> {
        match self.request.as_ref().and_then(|request| request.request_union.clone()) {
            // The request waits, because clients give up a refused watcher, and resume all of theirs at once.
            Some(RequestUnion::CreateRequest(_)) if !self.client.try_charge() => return Ok(()),
            Some(RequestUnion::CreateRequest(request)) => self.create(&request).await?,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id, ""),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress_due.get_or_insert(self.client.hub.revision());
            }
            None => {}
        }
        self.request = None;
        Ok(())
    }

    /// Waits for something to do.
    async fn wait(&mut self) -> Result<(), Status> {
        let is_delayed = self.request.is_some();
        let wants_progress = self.watchers.wants_progress();
        let Self {
            client, subscription, requests, policy_changes, progress_due, notify_at, ..
        } = self;
        let runtime = &client.parts().runtime;
        let progress = async {
            match progress_due {
                Some(due) => client.hub.reached(*due).await,
                None => pending().await,
            }
        };
        let period = async {
            match wants_progress {
                true => runtime.sleep(notify_at.saturating_sub(runtime.now())).await,
                false => pending().await,
            }
        };
        let pause = async {
            match is_delayed {
                true => runtime.sleep(RATE_PAUSE).await,
                false => pending().await,
            }
        };
        let new_policy = async {
            match policy_changes {
                // The caller keeps the sender alive, so the wait cannot fail.
                Some(changes) => _ = changes.changed().await,
                None => pending().await,
            }
        };
        let has_new_policy = tokio::select! {
            biased;
            () = subscription.woken() => false,
            request = requests.next(), if !is_delayed => {
                self.request = request.transpose()?;
                false
            }
            () = pause => false,
            () = progress => false,
            () = period => false,
            () = new_policy => true,
        };
        if has_new_policy {
            let ids: Vec<i64> = self.watchers.all(&mut self.turn).map(|(id, _)| id).collect();
            ids.into_iter().for_each(|id| _ = self.is_allowed(id));
        }
        Ok(())
    }

    fn empty(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: self.client.header(revision), watch_id, ..WatchResponse::default() }
    }

    /// Why the caller may not read the watcher's keys, in etcd's words. Clients log in again after some of them.
    fn denial(&self, Watcher { keys, .. }: &Watcher) -> Option<String> {
        let denied = status(self.client.check_reads(CALL, keys).err()?);
        Some(format!("rpc error: code = {:?} desc = {}", denied.code(), denied.message()))
    }

    /// Why the watcher is refused, if it is.
    fn refusal(&self, request: &WatchCreateRequest, watcher: &Watcher) -> Option<String> {
        let is_full = self.watchers.len() >= STREAM_WATCHERS_MAX
            || self.client.parts().metrics.watchers.get() >= NODE_WATCHERS_MAX;
        Some(if watcher.start < 0 {
            Failure::from(FailureKind::Compacted).text()
        } else if let Some(reason) = self.denial(watcher) {
            reason
        } else if watcher.keys.is_empty() {
            "mvcc: watcher range is empty".to_owned()
        } else if request.watch_id != 0 && self.watchers.get(request.watch_id).is_some() {
            "mvcc: duplicate watch ID provided on the WatchStream".to_owned()
        } else if request.key.len().max(request.range_end.len()) > KEY_BYTES_MAX + 1 {
            invalid(format!("a key has at most {KEY_BYTES_MAX} bytes")).text()
        } else if is_full {
            let limits =
                format!("{STREAM_WATCHERS_MAX} on a stream and {NODE_WATCHERS_MAX} on a node");
            invalid(format!("too many watchers: the limits are {limits}")).text()
        } else {
            return None;
        })
    }

    async fn create(&mut self, request: &WatchCreateRequest) -> Result<(), Failure> {
        let state = self.client.state().await?;
        self.client.reach_accounts(state.accounts_version).await?;
        let (refusal, slot) =
            (self.refusal(request, &Watcher::new(request, 0)), self.client.take_slot());
        if let Some(cancel_reason) = refusal.or_else(|| slot.as_ref().err().map(Failure::text)) {
            let empty = self.empty(NO_ID, self.client.hub.revision());
            self.outbox.push_back(WatchResponse {
                created: true,
                canceled: true,
                cancel_reason,
                ..empty
            });
            return Ok(());
        }
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..).find(|id| self.watchers.get(*id).is_none()).unwrap_or_default();
            self.next_id = id + 1;
        }
        self.outbox.push_back(WatchResponse { created: true, ..self.empty(id, state.revision) });
        let mut watcher = Watcher::new(request, state.revision);
        watcher.compacted = state.compacted;
        watcher._slot = slot?;
        self.subscription.add(&watcher.keys);
        // The hub's summary up to now says nothing about the new watcher's keys.
        self.poll();
        self.client.parts().metrics.watchers.inc();
        self.client.hub.traffic.watchers.inc();
        let is_compacted = watcher.next < state.compacted;
        self.watchers.insert(id, watcher);
        if is_compacted {
            self.cancel_compacted(&[id], state.compacted);
        }
        Ok(())
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(id) else { return false };
        self.subscription.remove(&watcher.keys);
        self.client.parts().metrics.watchers.dec();
        self.client.hub.traffic.watchers.dec();
        true
    }

    fn cancel(&mut self, id: i64, reason: &str) {
        if self.remove(id) {
            let (empty, cancel_reason) =
                (self.empty(id, self.client.hub.revision()), reason.to_owned());
            self.outbox.push_back(WatchResponse { canceled: true, cancel_reason, ..empty });
        }
    }

    /// Cancels those of the watchers that need a revision below `compact_revision`.
    fn cancel_compacted(&mut self, ids: &[i64], compact_revision: i64) {
        for &id in ids {
            if self.watchers.get(id).is_some_and(|it| it.next < compact_revision) && self.remove(id)
            {
                let empty = self.empty(id, 0);
                self.outbox.push_back(WatchResponse { canceled: true, compact_revision, ..empty });
            }
        }
    }

    /// Cancels the watcher if its right has ended.
    fn is_allowed(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.get(id) else { return false };
        let Some(reason) = self.denial(watcher) else { return true };
        self.cancel(id, &reason);
        false
    }

    /// Finds the watchers that have fallen behind since the last poll.
    fn poll(&mut self) -> Polled {
        let (polled, hits) = self.subscription.poll();
        self.watchers.poll(hits, polled.last, &mut self.turn);
        polled
    }

    /// Answers a progress request and sends notifications, if they are due. All events before `next` have been sent.
    fn report_progress(&mut self, last: i64) {
        if let Some(due) = self.progress_due {
            // A watcher that starts in the future would move backwards, so the request is dropped, as in etcd.
            let known = self.client.hub.revision().max(last);
            let all = self.watchers.all(&mut self.turn);
            let each = all.map(|(_, it)| (it.next - 1, it.start.max(it.next - 1)));
            match each.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))) {
                Some((reached, ahead)) if ahead <= known => {
                    let reached = if mutant!("etcd-early-progress") { known } else { reached };
                    self.progress_due = Some(due.max(ahead));
                    if reached >= due.max(ahead) {
                        self.outbox.push_back(self.empty(NO_ID, reached));
                        self.progress_due = None;
                    }
                }
                _ => self.progress_due = None,
            }
        }
        let parts = self.client.parts();
        if parts.runtime.now() >= self.notify_at {
            self.notify_at = parts.runtime.now() + parts.progress_interval;
            for (watch_id, watcher) in self.watchers.all(&mut self.turn) {
                if let Some(revision) = watcher.end_period(last) {
                    let header = self.client.header(revision);
                    self.outbox.push_back(WatchResponse { header, watch_id, ..Default::default() });
                }
            }
        }
    }

    /// Loads the next page for the watchers that are behind. Returns false if there are none.
    async fn load(&mut self, polled: Polled) -> Result<bool, Failure> {
        let lowest = |revisions| self.watchers.behind(revisions).next().map(|(_, it)| it.next);
        let (in_log, in_ring) = (lowest(0..=polled.after), lowest(polled.after + 1..=polled.last));
        self.read_log_last = in_log.is_some() && (in_ring.is_none() || !self.read_log_last);
        let Some(first) = (if self.read_log_last { in_log } else { in_ring }) else {
            return Ok(false);
        };
        let last = if self.read_log_last { polled.after } else { polled.last };
        let page = match self.read_log_last {
            true => {
                // One more than the limit shows that the log is to be read without a filter.
                let some = self.watchers.behind(first..=last).take(pages::FILTERS_MAX + 1);
                let some: Vec<&Watcher> = some.map(|(_, watcher)| watcher).collect();
                Box::pin(pages::from_log(&self.client, &self.memory, &some, first - 1, last))
                    .await?
            }
            false => Ok(self.client.hub.page(first - 1)),
        };
        match page {
            // The ring has moved on since the poll.
            Ok(page) if page.after >= first => {}
            Ok(page) => self.begin_delivery(first..=last.min(page.until), page).await?,
            Err(compacted) => {
                let ids = self.ids_behind(first..=last.min(compacted - 1));
                self.cancel_compacted(&ids, compacted);
            }
        }
        Ok(true)
    }

    /// The watchers that need one of `revisions` next, the highest id first.
    fn ids_behind(&mut self, revisions: RangeInclusive<i64>) -> Vec<i64> {
        let mut ids: Vec<i64> = self.watchers.behind(revisions).map(|(id, _)| id).collect();
        self.turn.count(ids.len());
        ids.sort_unstable_by(|a, b| b.cmp(a));
        ids
    }

    fn with_ids(&self, ids: &[i64]) -> Vec<&Watcher> {
        ids.iter().filter_map(|id| self.watchers.get(*id)).collect()
    }

    /// Loads the previous values of `page` for the watchers that need one of `revisions` next.
    async fn begin_delivery(
        &mut self,
        revisions: RangeInclusive<i64>,
        page: Page,
    ) -> Result<(), Failure> {
        // The page may have been written after a right was taken away.
        if !mutant!("etcd-watch-keeps-rights") {
            self.client.reach_accounts(self.client.hub.accounts.newest()).await?;
        }
        let mut ids = self.ids_behind(revisions);
        let watchers = self.with_ids(&ids);
        let is_from_log = self.read_log_last;
        let previous =
            pages::previous_values(&self.client, &self.memory, &watchers, &page, is_from_log).await;
        let previous = match previous {
            Err(failure) if failure.kind == FailureKind::OverLimit => {
                let max = self.client.parts().response_bytes_max;
                let (fitting, oversized) = pages::divide(&ids, &watchers, &page, max).await;
                oversized.into_iter().for_each(|id| self.cancel(id, &failure.text()));
                ids = fitting;
                let watchers = self.with_ids(&ids);
                pages::previous_values(&self.client, &self.memory, &watchers, &page, is_from_log)
                    .await?
            }
            previous => previous?,
        };
        match previous {
            Ok(previous) => self.delivery = Some(Delivery { page, previous, ids }),
            Err(compacted) => self.cancel_compacted(&ids, compacted),
        }
        Ok(())
    }

    /// Builds the responses of one watcher for the loaded page. Returns false if there is no page.
    fn deliver_to_next(&mut self) -> bool {
        let Some(mut delivery) = self.delivery.take() else { return false };
        let Some(id) = delivery.ids.pop() else {
            self.memory.settle(0);
            return true;
        };
        let Delivery { page, previous, .. } = &delivery;
        self.turn.count(page.changes.len());
        let events = self.watchers.get(id).map(|it| it.events(&page.changes, previous));
        let events = events.filter(|events| !events.is_empty() && self.is_allowed(id));
        let empty = self.empty(id, page.until);
        if let Some((watcher, events)) = self.watchers.advance(id, page.until).zip(events) {
            watcher.had_events = true;
            watcher.respond(events, empty, &mut self.outbox);
        }
        self.delivery = Some(delivery);
        true
    }
}
