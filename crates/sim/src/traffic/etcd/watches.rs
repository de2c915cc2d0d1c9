//! Watchers. Each stream is a new connection to a random node, and lasts a few seconds at most.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_checker::etcd::{Keys, Notice, Watch};
use cribwork_proto::etcd::etcdserverpb::watch_client::WatchClient;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    WatchCancelRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use futures::channel::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::session::Session;
use super::wire;
use crate::recorder::now;
use crate::traffic::{ATTEMPT_TIMEOUT, Phase};

/// More requests than one stream sends.
const REQUESTS_MAX: usize = 256;
/// Most watchers on one stream.
const WATCHERS_MAX: usize = 3;
/// The id in a response for all watchers of a stream.
const ALL_WATCHERS: i64 = -1;
/// The pause before the watcher of all keys opens its next stream.
const REOPEN_PAUSE: Duration = Duration::from_millis(20);

/// A watcher that the node has not canceled.
struct Watcher {
    /// Its index in the history.
    index: usize,
    /// Its parameters, with the revision at which a client would resume it.
    resumed: Watch,
    is_created: bool,
}

/// One `Watch` call.
struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    watchers: BTreeMap<i64, Watcher>,
    /// A watcher has had a progress response, or was canceled by a compaction.
    has_concluded: bool,
}

impl Stream {
    async fn open(session: &mut Session) -> Option<Self> {
        let mut client = WatchClient::new(session.connect().await?);
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let opened = timeout(ATTEMPT_TIMEOUT, client.watch(receiver)).await.ok()?;
        let responses = opened.map_err(|status| session.failed(&status)).ok()?.into_inner();
        Some(Self { requests, responses, watchers: BTreeMap::new(), has_concluded: false })
    }

    fn send(&mut self, request: RequestUnion) {
        // It fails only on a broken stream, whose responses end too.
        drop(self.requests.try_send(WatchRequest { request_union: Some(request) }));
    }

    /// Creates a watcher, and returns its id.
    fn create(&mut self, session: &mut Session, watch: Watch) -> i64 {
        let (id, resumed) = (session.unique(), Watch { invoke: now(), ..watch });
        let index = session.shared.etcd.lock().watch(resumed.clone());
        let request = wire::create(&resumed, id, session.random.chance(50));
        self.send(RequestUnion::CreateRequest(request));
        self.watchers.insert(id, Watcher { index, resumed, is_created: false });
        id
    }

    /// Records the responses that arrive within `period`. Returns false if the stream has ended.
    async fn receive(&mut self, session: &Session, period: Duration) -> bool {
        let all = async {
            while let Some(response) = self.responses.message().await? {
                self.record(session, response);
            }
            Ok(())
        };
        let Ok(ended) = timeout(period, all).await else { return true };
        if let Err(status) = ended {
            session.failed(&status);
        }
        false
    }

    fn record(&mut self, session: &Session, response: WatchResponse) {
        session.shared.recorder.note(&format!("{:?} {response:?}", now()));
        let (id, revision) = (response.watch_id, wire::revision(response.header));
        let is_known = id == ALL_WATCHERS || self.watchers.contains_key(&id);
        if !response.cancel_reason.is_empty() || !is_known {
            return session.wrong_error(&format!("a watcher got {response:?}"));
        }
        let notice = match response {
            WatchResponse { created: true, .. } => Notice::Created(revision),
            WatchResponse { canceled: true, compact_revision: 0, .. } => {
                return drop(self.watchers.remove(&id));
            }
            WatchResponse { canceled: true, .. } => Notice::Compacted(response.compact_revision),
            WatchResponse { events, .. } if events.is_empty() => Notice::Progress(revision),
            WatchResponse { events, .. } => {
                Notice::Events(events.into_iter().map(wire::event).collect())
            }
        };
        for (own, watcher) in &mut self.watchers {
            if *own == id || (id == ALL_WATCHERS && watcher.is_created) {
                watcher.advance(&notice);
                session.shared.etcd.lock().notify(watcher.index, notice.clone());
            }
        }
        self.has_concluded |= matches!(notice, Notice::Progress(_) | Notice::Compacted(_));
        if matches!(notice, Notice::Compacted(_)) {
            self.watchers.remove(&id);
        }
    }
}

impl Watcher {
    fn advance(&mut self, notice: &Notice) {
        self.is_created = true;
        let start = &mut self.resumed.start;
        let received = match notice {
            Notice::Created(revision) if *start == 0 => *revision,
            Notice::Progress(revision) => *revision,
            Notice::Events(events) => events.last().map_or(0, |event| event.pair.modified),
            Notice::Created(_) | Notice::Compacted(_) => return,
        };
        *start = (received + 1).max(*start);
    }
}

fn unfiltered(keys: Keys, start: i64, previous: bool) -> Watch {
    let (invoke, notices) = (now(), Vec::new());
    Watch { invoke, keys, start, previous, no_puts: false, no_deletes: false, notices }
}

/// A new watcher. Many start at the compacted revision, so they read the log while it is being purged.
fn draw(session: &mut Session) -> Watch {
    let start = match session.random.below(4) {
        0 => 0,
        // One that starts in the future would get no progress response, and the writers are about to stop.
        1 if !session.is_calm() => session.any_revision(),
        _ => session.shared.etcd.lock().compacted,
    };
    let watch = unfiltered(session.any_keys(), start, session.random.chance(60));
    let filter = session.random.below(10);
    Watch { no_puts: filter == 0, no_deletes: filter == 1, ..watch }
}

/// Runs one stream, which may resume `resumable` and leaves another there. Meanwhile it creates and cancels watchers,
/// and requests progress. Returns true if a watcher has caught up, or was canceled by a compaction.
pub(super) async fn watch(session: &mut Session, resumable: &mut Option<Watch>) -> bool {
    let Some(mut stream) = Stream::open(session).await else { return false };
    let is_calm = session.is_calm();
    let resumed = resumable.take().filter(|_| !is_calm && session.random.chance(50));
    let first = resumed.inspect(|_| session.count("etcd-resumed-watchers"));
    let first = first.unwrap_or_else(|| draw(session));
    stream.create(session, first);
    let until = now() + session.random.millis(1000..4000);
    while now() < until && !(is_calm && stream.has_concluded) {
        let oldest = stream.watchers.keys().next().copied();
        match (session.random.below(20), oldest) {
            (0, Some(watch_id)) => {
                stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            }
            (1..4, _) | (_, None) if stream.watchers.len() < WATCHERS_MAX => {
                let watch = draw(session);
                stream.create(session, watch);
            }
            _ => stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {})),
        }
        let period = session.random.millis(20..400);
        if !stream.receive(session, period).await {
            break;
        }
    }
    *resumable = stream.watchers.pop_first().map(|(_, watcher)| watcher.resumed);
    stream.has_concluded
}

/// Watches all keys, and resumes on one node after another. Its events are the checker's log. No compaction passes it,
/// because the compacting worker stays behind it.
pub(super) async fn supply_log(mut session: Session) {
    while session.shared.phase() < Phase::Done {
        sleep(REOPEN_PAUSE).await;
        let Some(mut stream) = Stream::open(&mut session).await else { continue };
        let start = session.shared.etcd.lock().logged + 1;
        let watch = unfiltered(Keys::All, start, session.random.chance(50));
        let id = stream.create(&mut session, watch);
        let period = session.random.millis(200..1200);
        stream.receive(&session, period).await;
        if let Some(watcher) = stream.watchers.get(&id) {
            session.shared.etcd.lock().logged = watcher.resumed.start - 1;
        }
    }
}
