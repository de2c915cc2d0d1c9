//! The sending end of a pipelined append stream: many requests in flight, and responses in order.
//!
//! *Held commit index*: when the commit index advances and there is nothing else to send, openraft emits a request
//! without entries. The stream holds it briefly, and drops it if a newer request follows. That one carries at least the
//! same commit index, and acknowledgements are cumulative. On a busy range this halves the messages.
//!
//! *Batched apply*: each apply step costs a follower about the same, for one entry or many. So unless a caller waits
//! for followers ([`crate::Replica::flush_followers`]), requests repeat the commit index that the follower already has.
//! A newer one is announced periodically, with entries, or in its own message if no entries come. A follower's commit
//! index is always only a lower bound, so an old one is as harmless as a late message.
//!
//! *Deferred append*: a follower that commits do not need ([`crate::replica::deferred_follower`]) gets new entries only
//! when the backlog is flushed or has grown old, with everything written until then.
//!
//! *Absent members*: reading the input reads the log. So a stream to a store that is down or has withdrawn reads
//! nothing until that store is back. It then [takes turns](super::catch_up) with the other streams to that store.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::Class;
use cribwork_types::timing::FollowerDelays;
use cribwork_types::{BoxFuture, RangeId, RuntimeExt, mutant};
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::sync::oneshot;

use super::catch_up::Turns;
use super::codec::{self, StreamId};
use super::network::{Network, unreachable};
use super::types::{self, RaftLogId, Types};
use crate::context::budget::{Budget, Charge};
use crate::format::kind;
use crate::lease::quorum::Asked;
use crate::options::{APPEND_ENTRIES_MAX, LOG_READ_BYTES_MAX, PIPELINE_MAX};
use crate::replica::deferred_follower::next_flush;

type Answer<A> = Result<StreamAppendResult<Types<A>>, RPCError<Types<A>>>;

struct Pipeline<'s, A: AsyncRuntime, S> {
    network: &'s Network<A>,
    id: StreamId,
    input: S,
    input_ended: bool,
    sent_any: bool,
    failed: bool,
    in_flight: VecDeque<InFlight>,
    budget: Budget,
    /// The charge for a request to a member that is behind, from its read until it is sent.
    unsent: Option<Charge>,
    held: Option<Held<A>>,
    /// Deferred entries that wait for the next flush. No further input is read meanwhile.
    deferred: Option<Held<A>>,
    /// The number of backlog flushes that this stream has acted on.
    flushes: u64,
    announced: AnnouncedCommit,
}

/// The error for a stream whose request cannot be queued.
const FULL: &str = "the peer's queue is full or the peer is unknown";
/// The same error where the retention floor or a deposed leader may also be the cause.
const UNSENT: &str = "the peer is unreachable or too far behind the log, or the leader is deposed";
/// The error for a stream whose leader has been deposed.
const DEPOSED: &str = "the commit index is from a later term than the vote";

/// The error for a stream that has waited for its member in vain.
const ABSENT: &str = "the peer is down, or one of the two stores has withdrawn";

/// How long a stream waits for its member. openraft compacts no log below an open stream.
const ABSENCE_MAX: Duration = Duration::from_secs(3);
/// The placement group's requests of up to this many bytes overtake the entries of other ranges.
const URGENT_BYTES_MAX: usize = 4 << 10;
/// The first request of a stream may be a guess. Above this many bytes, the follower is asked before it is sent.
const UNASKED_BYTES_MAX: usize = 64 << 10;
/// A member is behind if a request of more bytes ends before the commit index.
const UNPACED_BYTES_MAX: usize = 64 << 10;
/// Requests above this many bytes are not deferred: they gain nothing from batching.
const DEFERRED_BYTES_MAX: usize = LOG_READ_BYTES_MAX / 4;
/// The same limit in entries: more entries are waiting behind a full request.
const DEFERRED_ENTRIES_MAX: usize = APPEND_ENTRIES_MAX - 1;
/// After this many bytes of entries, the next request announces the commit index. A larger apply step would be no
/// cheaper, and would delay other work on the follower's node.
const UNANNOUNCED_BYTES_MAX: usize = LOG_READ_BYTES_MAX / 4;

/// A request that is sent at `until`. One without entries is dropped if a newer request carries its commit index.
struct Held<A: AsyncRuntime> {
    request: AppendEntriesRequest<Types<A>>,
    until: Duration,
    /// Ends at `until` or before. A timer is not replaced for each later request.
    pause: BoxFuture<()>,
}

/// The commit index that this stream has announced to the follower.
#[derive(Default)]
struct AnnouncedCommit {
    /// When the index last advanced, and its value.
    last: Option<(Duration, Option<RaftLogId>)>,
    /// Bytes of entries sent since then.
    bytes: usize,
}

impl AnnouncedCommit {
    /// The commit index for a request with entries sent now. `commit` is the real one, which may be deferred for
    /// `lazy`.
    fn next(&self, commit: Option<RaftLogId>, now: Duration, lazy: Duration) -> Option<RaftLogId> {
        match self.last {
            Some((at, announced))
                if announced < commit && now < at + lazy && self.bytes < UNANNOUNCED_BYTES_MAX =>
            {
                announced
            }
            _ => commit,
        }
    }

    /// Records a sent request with this commit index and `bytes` of entries.
    fn note(&mut self, commit: Option<RaftLogId>, bytes: usize, now: Duration) {
        self.bytes += bytes;
        if self.last.is_none_or(|(_, announced)| announced < commit) {
            *self = Self { last: Some((now, commit)), bytes: 0 };
        }
    }
}

/// A request that waits for its response.
struct InFlight {
    answer: oneshot::Receiver<Bytes>,
    asked: Asked,
    has_entries: bool,
    is_urgent: bool,
    _charge: Charge,
    _catch_up_charge: Option<Charge>,
}

enum Step<A: AsyncRuntime> {
    Answer(Result<Bytes, oneshot::error::RecvError>),
    Request(Option<AppendEntriesRequest<Types<A>>>),
    HeldPause,
    DeferredPause,
    Flush,
    /// The stream has waited for its turn in vain.
    NoTurn,
}

fn entry_bytes<A: AsyncRuntime>(request: &AppendEntriesRequest<Types<A>>) -> usize {
    request.entries.iter().map(types::commands_bytes).sum()
}

/// True if the commit index of `request` is from a later term than its vote. openraft checks that it still leads before
/// it reads the commit index, and another thread may depose it in between. A follower that still accepts the old vote
/// would then commit entries that the new leader has replaced.
fn has_foreign_commit<A: AsyncRuntime>(request: &AppendEntriesRequest<Types<A>>) -> bool {
    let commit = request.leader_commit.as_ref().map(types::position);
    commit.is_some_and(|it| it.term > request.vote.leader_id.term)
        && !mutant!("commit-of-a-later-term")
}

/// Appends `more` to `request`. Returns `more` if it does not follow `request`, or the result would be too large.
fn join<A: AsyncRuntime>(
    request: &mut AppendEntriesRequest<Types<A>>,
    more: AppendEntriesRequest<Types<A>>,
) -> Option<AppendEntriesRequest<Types<A>>> {
    let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
    let follows = more.vote == request.vote && more.prev_log_id == last;
    if !follows || entry_bytes(request) + entry_bytes(&more) > LOG_READ_BYTES_MAX {
        return Some(more);
    }
    request.entries.extend(more.entries);
    request.leader_commit = request.leader_commit.max(more.leader_commit);
    None
}

/// The response to the first request of a stream, if it can be had without sending the entries.
async fn answer_unsent<A: AsyncRuntime>(
    network: &Network<A>,
    request: &AppendEntriesRequest<Types<A>>,
) -> Option<Answer<A>> {
    if network.skips(request).await {
        return Some(Ok(Ok(request.prev_log_id)));
    }
    match entry_bytes(request) > UNASKED_BYTES_MAX && !mutant!("timeout-while-queued") {
        true => network.answer_without_entries(request).await.transpose(),
        false => None,
    }
}

/// True if a new stream could send nothing now. A member whose store is not heard gets one attempt, because the first
/// heartbeat of a new peer may come later.
fn is_absent<A: AsyncRuntime>(network: &Network<A>) -> bool {
    let Network { replica, store, has_failed, .. } = network;
    let is_down =
        has_failed.load(Ordering::Relaxed) && !replica.context().liveness.is_heard(*store);
    is_down || replica.withholds_entries(*store)
}

/// Waits until the member is no longer absent. Returns false after [`ABSENCE_MAX`].
async fn wait_for_member<A: AsyncRuntime>(network: &Network<A>) -> bool {
    let context = network.replica.context();
    let is_back = async {
        loop {
            let changed = context.liveness.changed();
            if !is_absent(network) {
                return;
            }
            changed.await;
        }
    };
    context.runtime.timeout(ABSENCE_MAX, is_back).await.is_ok()
}

/// Sends the requests of `input` as one numbered stream, and yields the responses.
pub(super) fn pipeline<'s, A, S>(network: &'s Network<A>, input: S) -> BoxStream<'s, Answer<A>>
where
    A: AsyncRuntime,
    S: Stream<Item = AppendEntriesRequest<Types<A>>> + Send + Unpin + 'static,
{
    let context = network.replica.context();
    let pipeline = Pipeline {
        network,
        id: StreamId { incarnation: context.incarnation, number: context.next_number() },
        input,
        input_ended: false,
        sent_any: false,
        failed: false,
        in_flight: VecDeque::new(),
        budget: context.append_budget(network.store),
        unsent: None,
        held: None,
        deferred: None,
        flushes: 0,
        announced: AnnouncedCommit::default(),
    };
    // The stream moves its state for each item.
    Box::pin(futures::stream::unfold(Box::new(pipeline), |mut pipeline| async move {
        let answer = pipeline.next_answer().await?;
        Some((answer, pipeline))
    }))
}

impl<'s, A, S> Pipeline<'s, A, S>
where
    A: AsyncRuntime,
    S: Stream<Item = AppendEntriesRequest<Types<A>>> + Send + Unpin + 'static,
{
    async fn next_answer(&mut self) -> Option<Answer<A>> {
        let is_new = !self.sent_any && !self.failed && !self.input_ended;
        if is_new && is_absent(self.network) {
            if !Box::pin(wait_for_member(self.network)).await {
                return Some(self.fail(ABSENT));
            }
            self.network.catch_up.note_return();
        }
        let answer = self.exchange().await?;
        self.unsent = None;
        self.network.has_failed.store(answer.is_err(), Ordering::Relaxed);
        Some(answer)
    }

    async fn exchange(&mut self) -> Option<Answer<A>> {
        loop {
            let waits = self.held.is_some() || self.deferred.is_some();
            if self.failed || (self.input_ended && self.in_flight.is_empty() && !waits) {
                return None;
            }
            match self.step().await {
                Step::Answer(Ok(bytes)) => {
                    let asked = self.in_flight.pop_front();
                    return Some(self.answered(asked, bytes));
                }
                Step::Answer(Err(_)) => return Some(self.fail("an append got no answer")),
                Step::Request(None) => {
                    if !self.end_input() {
                        return Some(self.fail(FULL));
                    }
                }
                Step::Request(Some(request)) if has_foreign_commit(&request) => {
                    return Some(self.fail(DEPOSED));
                }
                Step::Request(Some(request)) => {
                    self.unsent = self.turns().map(|turns| turns.charge(entry_bytes(&request)));
                    if let Some(matched) = self.repeat_acknowledgement(&request) {
                        return Some(Ok(Ok(Some(matched))));
                    }
                    if !self.sent_any
                        && let Some(answer) = Box::pin(answer_unsent(self.network, &request)).await
                    {
                        self.input_ended = true;
                        return Some(answer);
                    }
                    if !self.take(request) {
                        return Some(self.fail(UNSENT));
                    }
                    self.unsent = None;
                }
                Step::NoTurn => return Some(self.fail(UNSENT)),
                Step::DeferredPause => {
                    self.network.replica.backlog().clear();
                    if !self.send_deferred() {
                        return Some(self.fail(UNSENT));
                    }
                }
                Step::Flush => {
                    if !self.flush() {
                        return Some(self.fail(UNSENT));
                    }
                }
                Step::HeldPause => {
                    if !self.send_held_if_due() {
                        return Some(self.fail(FULL));
                    }
                }
            }
        }
    }

    fn turns(&self) -> Option<Turns<'s>> {
        self.network.catch_up.turns(&self.network.replica, self.network.store)
    }

    async fn step(&mut self) -> Step<A> {
        let has_deferred = self.deferred.is_some();
        let in_flight_max = if self.budget.is_spent() { 1 } else { PIPELINE_MAX };
        let mut may_read =
            !self.input_ended && !has_deferred && self.in_flight.len() < in_flight_max;
        let has_answer = !self.in_flight.is_empty();
        let turns = self.turns();
        if may_read && let Some(turns) = turns.as_ref().filter(|turns| !turns.is_free()) {
            // A stream that holds a part of the budget must not wait for it.
            if has_answer {
                may_read = false;
            } else if !Box::pin(turns.wait()).await {
                return Step::NoTurn;
            }
        }
        let has_held = self.held.is_some();
        let head = self.in_flight.front_mut();
        let held = self.held.as_mut();
        let deferred = self.deferred.as_mut();
        let backlog = self.network.replica.backlog();
        let request = async {
            match &turns {
                Some(turns) => turns.read(&mut self.input).await,
                None => self.input.next().await,
            }
        };
        tokio::select! {
            biased;
            answer = async { (&mut head.expect("guarded by has_answer").answer).await },
                if has_answer =>
            {
                Step::Answer(answer)
            }
            request = request, if may_read => Step::Request(request),
            () = async { (&mut held.expect("guarded by has_held").pause).await }, if has_held => {
                Step::HeldPause
            }
            () = async { (&mut deferred.expect("guarded by has_deferred").pause).await }, if has_deferred => {
                Step::DeferredPause
            }
            () = backlog.flushed_after(self.flushes), if has_held || has_deferred => Step::Flush,
        }
    }

    /// The acknowledgement of `request`, if the member sent it before this leader quiesced.
    fn repeat_acknowledgement(
        &mut self,
        request: &AppendEntriesRequest<Types<A>>,
    ) -> Option<RaftLogId> {
        let resumption = self.network.resumption.filter(|_| !self.sent_any)?;
        let acknowledged = resumption.acknowledges(request);
        // The first new entry is no probe: it continues the stream of the last instance, and may be deferred.
        self.sent_any =
            acknowledged.is_none() && resumption.ends_at(&request.vote, request.prev_log_id);
        acknowledged
    }

    /// openraft begins its next stream when this one has ended.
    fn end_input(&mut self) -> bool {
        self.input_ended = true;
        self.send_held()
    }

    /// Sends a request now or later.
    fn take(&mut self, request: AppendEntriesRequest<Types<A>>) -> bool {
        let replica = &self.network.replica;
        let from = request.prev_log_id.as_ref().map_or(0, |prev| prev.index);
        if replica.retention().is_below_floor(from) {
            return false;
        }
        // Read before the decision to defer, so that no later flush is missed.
        self.flushes = replica.backlog().flushes();
        let may_defer = (1..=DEFERRED_ENTRIES_MAX).contains(&request.entries.len())
            && entry_bytes(&request) <= DEFERRED_BYTES_MAX;
        if !self.sent_any || !may_defer || !replica.defers(self.network.target) {
            return self.forward(request);
        }
        let context = replica.context();
        let (now, delays) = (context.runtime.now(), context.options.follower_delays());
        let flush_at = next_flush(now + delays.backlog_age_max(), delays.append);
        replica.backlog().note_deferred(flush_at);
        let pause = context.runtime.sleep(flush_at - now);
        // This request carries at least the commit index of the held one.
        self.held = None;
        self.deferred = Some(Held { request, until: flush_at, pause });
        true
    }

    /// Acts on a flush of the backlog. A commit index alone is sent only if a caller waits for it.
    fn flush(&mut self) -> bool {
        let replica = &self.network.replica;
        self.flushes = replica.backlog().flushes();
        let is_awaited = replica.flushes_followers();
        self.send_deferred() && (!is_awaited || self.send_held())
    }

    /// Sends the deferred entries, with whatever was written and committed meanwhile.
    fn send_deferred(&mut self) -> bool {
        let Some(Held { mut request, .. }) = self.deferred.take() else { return true };
        let more = match self.input.next().now_or_never() {
            Some(Some(more)) if has_foreign_commit(&more) => return false,
            Some(Some(more)) => join(&mut request, more),
            Some(None) => return self.forward(request) && self.end_input(),
            None => None,
        };
        self.forward(request) && more.is_none_or(|more| self.forward(more))
    }

    /// Sends a request, or holds it back if it carries nothing but a commit index.
    fn forward(&mut self, mut request: AppendEntriesRequest<Types<A>>) -> bool {
        let replica = &self.network.replica;
        let (now, lazy) = (replica.context().runtime.now(), replica.commit_delay());
        let (commit, until) = (request.leader_commit, now + FollowerDelays::commit_hold(lazy));
        if request.entries.is_empty() && self.sent_any {
            self.hold(request, until);
            return true;
        }
        request.leader_commit = self.announced.next(commit, now, lazy);
        if request.leader_commit == commit {
            self.held = None;
        } else {
            // openraft considers this commit index sent, and will not repeat it.
            let last = request.entries.last().map(|entry| entry.log_id);
            let rest = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: last.or(request.prev_log_id),
                entries: Vec::new(),
                leader_commit: commit,
            };
            self.hold(rest, until);
        }
        self.send(&request)
    }

    /// Holds a request without entries, replacing any older one.
    fn hold(&mut self, request: AppendEntriesRequest<Types<A>>, until: Duration) {
        let runtime = &self.network.replica.context().runtime;
        self.network.replica.backlog().note_deferred(until);
        let pause = match self.held.take() {
            Some(held) if held.until <= until => held.pause,
            _ => runtime.sleep(until.saturating_sub(runtime.now())),
        };
        self.held = Some(Held { request, until, pause });
    }

    fn send_held_if_due(&mut self) -> bool {
        let runtime = &self.network.replica.context().runtime;
        match (&mut self.held, runtime.now()) {
            (Some(held), now) if now < held.until => {
                held.pause = runtime.sleep(held.until - now);
                true
            }
            _ => self.send_held(),
        }
    }

    fn send_held(&mut self) -> bool {
        self.held.take().is_none_or(|held| self.send(&held.request))
    }

    fn send(&mut self, request: &AppendEntriesRequest<Types<A>>) -> bool {
        let (replica, context) = (&self.network.replica, self.network.replica.context());
        if replica.withholds_entries(self.network.store) {
            return false;
        }
        let payload = codec::encode_append_in(Some(self.id), request);
        let _charge = self.budget.charge(payload.len());
        let asked = self.network.asking(request.vote.leader_id.term);
        let (call, answer) = context.rpcs.open(self.network.store, asked.sent);
        // Timestamps depend on these entries. They must not overtake an earlier request of their own stream.
        let is_urgent = replica.range_id() == RangeId::PLACEMENT
            && payload.len() <= URGENT_BYTES_MAX
            && self.in_flight.iter().all(|earlier| earlier.is_urgent);
        let class = if is_urgent { Class::Control } else { Class::Data };
        let message = self.network.message(kind::APPEND, call, payload);
        if !context.send(self.network.store, class, message) {
            context.rpcs.drop_call(call);
            return false;
        }
        self.sent_any = true;
        let bytes = entry_bytes(request);
        self.announced.note(request.leader_commit, bytes, asked.sent);
        let last = request.entries.last().map(|entry| entry.log_id);
        self.network.catch_up.note_sent(bytes > UNPACED_BYTES_MAX && last < request.leader_commit);
        self.in_flight.push_back(InFlight {
            answer,
            asked,
            has_entries: last.is_some(),
            is_urgent,
            _charge,
            _catch_up_charge: self.unsent.take(),
        });
        true
    }

    fn answered(&mut self, asked: Option<InFlight>, bytes: Bytes) -> Answer<A> {
        match codec::decode_append_result(bytes) {
            Ok(answer) => {
                if let Some(InFlight { asked, has_entries, .. }) = asked {
                    if has_entries && answer.result.is_ok() {
                        let context = self.network.replica.context();
                        let now = context.runtime.now();
                        if context.round_trips.is_near(
                            self.network.store,
                            now.saturating_sub(asked.sent),
                            now,
                        ) {
                            context.group_commit.note_near_follower();
                        }
                    }
                    self.network.answered(asked, &answer);
                }
                Ok(answer.result)
            }
            Err(error) => self.fail(&error.to_string()),
        }
    }

    fn fail(&mut self, why: &str) -> Answer<A> {
        self.failed = true;
        Err(unreachable(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::log_id::LogId;

    fn at(index: u64) -> Option<RaftLogId> {
        Some(types::log_id(LogId { term: 1, index }))
    }

    const LAZY: Duration = Duration::from_millis(20);

    #[test]
    fn the_commit_index_is_announced_periodically_and_in_time() {
        let ms = Duration::from_millis;
        let mut announced = AnnouncedCommit::default();
        assert_eq!(announced.next(at(4), ms(100), LAZY), at(4), "a new stream announces at once");
        announced.note(at(4), 9, ms(100));
        assert_eq!(announced.next(at(4), ms(101), LAZY), at(4), "nothing new");
        for (now, index) in [(101, 5), (110, 6), (119, 7)] {
            assert_eq!(announced.next(at(index), ms(now), LAZY), at(4));
            announced.note(at(4), 9, ms(now));
        }
        assert_eq!(announced.next(at(8), ms(119), Duration::ZERO), at(8), "a caller waits");
        assert_eq!(announced.next(at(8), ms(120), LAZY), at(8));
        announced.note(at(8), 9, ms(120));
        assert_eq!(announced.next(at(9), ms(121), LAZY), at(8));
        announced.note(at(8), UNANNOUNCED_BYTES_MAX, ms(122));
        assert_eq!(announced.next(at(9), ms(123), LAZY), at(9), "the step is large enough");
    }
}
