//! The link to one store: its send queues, its in-flight frames, and frame assembly.
//!
//! `send` queues a message and wakes the open stream's [`FrameSource`]. The HTTP/2 client polls that when it has
//! capacity, and it takes what the window allows. The dialer feeds acks back. There is no extra task between the queue
//! and the network, and HTTP/2 never buffers more than the window.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_proto::cribwork::peer::Frame;
use cribwork_types::StoreId;
use futures::Stream;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::lanes::{Lanes, SendProgress, cost};
use crate::metrics::LinkMetrics;
use crate::shared::Shared;
use crate::window::Window;
use crate::{Class, LaneLimit, Message, SendError, TransportError, frame};

/// The state of one stream. Only a link's newest session takes messages.
struct Session {
    /// Wakes the frame source, and identifies the session.
    work: Arc<Notify>,
    /// The peer accepted the handshake.
    open: bool,
}

#[derive(Default)]
struct State {
    lanes: Lanes,
    window: Window,
    /// For each frame of the window, the progress of the lanes before it was taken.
    before_frames: VecDeque<SendProgress>,
    session: Option<Session>,
    /// The link's task has exited, so the lanes would never be drained.
    ended: bool,
}

impl State {
    fn session(&self, work: &Arc<Notify>) -> Option<&Session> {
        self.session.as_ref().filter(|session| Arc::ptr_eq(&session.work, work))
    }
}

/// The link to one store.
pub(crate) struct Link {
    pub(crate) peer: StoreId,
    pub(crate) metrics: LinkMetrics,
    state: Mutex<State>,
    /// Cuts the dialer's backoff short.
    retry: Notify,
}

enum Readiness {
    Ready,
    Idle,
    Over,
}

impl Link {
    pub(crate) fn new(peer: StoreId, metrics: LinkMetrics) -> Arc<Self> {
        Arc::new(Self { peer, metrics, state: Mutex::default(), retry: Notify::new() })
    }

    /// Queues a message.
    pub(crate) fn send(
        &self,
        class: Class,
        message: Message,
        limit: LaneLimit,
        shared: &Shared,
    ) -> Result<(), SendError> {
        let mut state = self.state.lock();
        if state.ended {
            return Err(match *shared.shutdown.borrow() {
                true => SendError::Shutdown,
                false => SendError::UnknownStore { store: self.peer },
            });
        }
        let bytes = cost(&message);
        let Some(was_empty) = state.lanes.push(class, message, limit) else {
            return Err(SendError::Full { store: self.peer, class: class.name() });
        };
        shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        shared.metrics.queue_depth[class as usize].inc();
        match &state.session {
            // If the lane was not empty, the source is already awake or is waiting for an ack.
            Some(session) if session.open && was_empty => session.work.notify_one(),
            Some(session) if session.open => {}
            _ if class == Class::Control => self.retry.notify_one(),
            _ => {}
        }
        Ok(())
    }

    /// Asks a dialer that is backing off to retry soon.
    pub(crate) fn retry_now(&self) {
        self.retry.notify_one();
    }

    /// Completes when an early retry is requested; at once if one was requested since the last call.
    pub(crate) async fn retry_requested(&self) {
        self.retry.notified().await;
    }

    /// Starts a session; its frames flow once it is [`Self::open`]ed.
    pub(crate) fn start_session(self: &Arc<Self>, shared: &Arc<Shared>) -> FrameSource {
        let work = Arc::new(Notify::new());
        let session = Session { work: Arc::clone(&work), open: false };
        self.state.lock().session = Some(session);
        FrameSource { link: Arc::clone(self), shared: Arc::clone(shared), work }
    }

    /// The peer accepted the session.
    pub(crate) fn open(&self, accepts_fragments: bool) {
        let mut state = self.state.lock();
        if accepts_fragments {
            state.window = Window::adaptive();
            state.before_frames.clear();
        }
        if let Some(session) = &mut state.session {
            session.open = true;
            session.work.notify_one();
        }
    }

    /// Messages that may still wait in socket buffers and routers do not count as sent.
    pub(crate) fn progress(&self) -> SendProgress {
        let state = self.state.lock();
        let is_backlogged = state.lanes.bytes(Class::Bulk) >= state.window.backlog_bytes();
        let progress = state.lanes.progress().with_backlog(is_backlogged);
        match state.before_frames.front() {
            Some(before) if state.window.expects_prompt_ack() => progress.left_as_of(before),
            _ => progress,
        }
    }

    /// Processes an ack of the open session.
    pub(crate) fn acked(&self, sequence: u64, shared: &Shared) -> Result<(), TransportError> {
        let mut state = self.state.lock();
        let (sent_at, now) = (state.window.sent_at(sequence), shared.runtime.now());
        let frames = state.window.acked(sequence, now)?;
        state.before_frames.drain(..frames);
        shared.metrics.frames_in_flight.dec_by(frames as i64);
        if let Some(session) = &state.session
            && state.lanes.has_work(state.window.allows(&shared.options))
        {
            session.work.notify_one();
        }
        drop(state);
        if let Some(sent_at) = sent_at {
            let took = now.saturating_sub(sent_at);
            self.metrics.round_trips.observe(took.as_secs_f64());
            shared.handler.on_round_trip(self.peer, took);
        }
        Ok(())
    }

    /// True if an ack for the open session is overdue.
    pub(crate) fn is_stalled(&self, shared: &Shared) -> bool {
        self.state.lock().window.is_stalled(shared.runtime.now(), &shared.options)
    }

    /// Ends the session and drops the queued and in-flight messages. If `ended` is set, later sends fail.
    pub(crate) fn end_session(&self, shared: &Shared, ended: bool) {
        let mut state = self.state.lock();
        state.ended |= ended;
        shared.queued_bytes.fetch_sub(state.lanes.all_bytes(), Ordering::Relaxed);
        let counts = state.lanes.clear();
        for (gauge, count) in shared.metrics.queue_depth.iter().zip(counts) {
            gauge.dec_by(count as i64);
        }
        shared.metrics.dropped_on_disconnect(counts.iter().sum());
        let window = std::mem::take(&mut state.window);
        state.before_frames.clear();
        shared.metrics.frames_in_flight.dec_by(window.len() as i64);
        if let Some(session) = state.session.take() {
            session.work.notify_one();
        }
    }

    fn readiness(&self, work: &Arc<Notify>, shared: &Shared) -> Readiness {
        let state = self.state.lock();
        match state.session(work) {
            None => Readiness::Over,
            Some(session)
                if session.open && state.lanes.has_work(state.window.allows(&shared.options)) =>
            {
                Readiness::Ready
            }
            Some(_) => Readiness::Idle,
        }
    }

    fn take_frame(&self, work: &Arc<Notify>, shared: &Shared) -> Option<Frame> {
        let mut state = self.state.lock();
        state.session(work)?;
        let allowed = state.window.allows(&shared.options);
        let fragment_bytes = state.window.fragment_bytes();
        let (before, bytes) = (state.lanes.progress(), state.lanes.all_bytes());
        let batch = state.lanes.take(allowed, fragment_bytes, &shared.options);
        shared.queued_bytes.fetch_sub(bytes - state.lanes.all_bytes(), Ordering::Relaxed);
        if batch.messages.is_empty() {
            return None;
        }
        state.before_frames.push_back(before);
        let sequence = state.window.sent(batch.bytes, batch.bulk_bytes, shared.runtime.now());
        drop(state);
        let metrics = &shared.metrics;
        metrics.frames_sent.inc();
        metrics.frames_in_flight.inc();
        metrics.bytes_sent.inc_by(batch.bytes as u64);
        for (class, count) in batch.counts.into_iter().enumerate() {
            metrics.messages_sent[class].inc_by(count as u64);
            metrics.queue_depth[class].dec_by(count as i64);
        }
        let mut frame = frame::encode(sequence, batch.messages);
        batch.fragments.into_iter().for_each(|(index, flags)| frame.messages[index].kind |= flags);
        Some(frame)
    }
}

/// The links of a transport.
#[derive(Default)]
pub(crate) struct Links {
    pub(crate) by_store: RwLock<HashMap<StoreId, Arc<Link>>>,
}

impl Links {
    /// Removes a link whose task is exiting, unless it has been replaced.
    pub(crate) fn remove(&self, link: &Arc<Link>) {
        let mut links = self.by_store.write();
        if links.get(&link.peer).is_some_and(|current| Arc::ptr_eq(current, link)) {
            links.remove(&link.peer);
        }
    }

    /// Cuts short the backoff of the link to `peer`, which is known to be up.
    pub(crate) fn retry_now(&self, peer: StoreId) {
        if let Some(link) = self.by_store.read().get(&peer) {
            link.retry_now();
        }
    }
}

/// Produces the frames of one session.
pub(crate) struct FrameSource {
    link: Arc<Link>,
    shared: Arc<Shared>,
    work: Arc<Notify>,
}

impl FrameSource {
    /// The next frame, or `None` once the session is over.
    async fn next(&mut self) -> Option<Frame> {
        loop {
            match self.link.readiness(&self.work, &self.shared) {
                Readiness::Over => return None,
                Readiness::Idle => {
                    self.work.notified().await;
                    continue;
                }
                Readiness::Ready => {}
            }
            // Yield so that other runnable tasks can send first. This halves the frames under load and costs nothing
            // when idle.
            tokio::task::yield_now().await;
            if let Some(frame) = self.link.take_frame(&self.work, &self.shared) {
                return Some(frame);
            }
        }
    }

    pub(crate) fn into_stream(self) -> impl Stream<Item = Frame> + Send + 'static {
        futures::stream::unfold(self, |mut source| async move {
            source.next().await.map(|frame| (frame, source))
        })
    }
}
