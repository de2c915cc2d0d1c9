//! [`Feed`]: a stream of changes that survives the failure of the node that serves it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cribwork_proto::cribwork::feed as wire;
use cribwork_types::feed::{DESTROYED_CODE, Position};
use cribwork_types::{BoxFuture, ClusterId, KeyRange, RuntimeExt, Timestamp, mutant};
use futures_util::{Stream, StreamExt, stream};

use super::silence::Silence;
use super::{Purpose, wire_spans};
use crate::channel::{ChannelError, FOREIGN_POSITION, FeedChannel, FollowStream};
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::feed_nodes::Nodes;
use crate::routing::request::Effect;
use crate::{Bytes, Client, ClientError};

const WHAT: &str = "feed";

/// Options of [`Client::feed`].
#[derive(Clone, Debug, Default)]
pub struct FeedOptions {
    /// The user keys to follow. No spans mean all keys.
    pub spans: Vec<KeyRange>,
    /// The feed starts after this position; by default, now.
    pub after: Option<Position>,
    /// Lets the changes between two checkpoints come in any order, and more than once. After a reconnection, a change
    /// may also precede a checkpoint below its commit timestamp; it then comes again. Such a feed catches up with one
    /// scan, however far behind it is.
    pub unordered: bool,
}

/// One committed put or deletion. [`Feed::deadline`] tells when its value expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The user key.
    pub key: Bytes,
    /// The new value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// The start timestamp, which identifies the transaction.
    pub start_ts: Timestamp,
    /// The commit timestamp. Transactions that write different keys may share one.
    pub commit_ts: Timestamp,
    /// True for the last change of its transaction within the feed's spans. Always false in an unordered feed.
    pub last: bool,
}

impl Change {
    /// The position just after this change.
    pub fn position(&self) -> Position {
        Position::after(self.commit_ts, self.start_ts, self.key.clone())
    }
}

impl From<wire::Change> for Change {
    fn from(wire: wire::Change) -> Self {
        Self {
            key: wire.key,
            value: (!wire.deleted).then_some(wire.value),
            start_ts: Timestamp(wire.start_ts),
            commit_ts: Timestamp(wire.commit_ts),
            last: wire.last,
        }
    }
}

/// An item of a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedEvent {
    /// Changes come ordered by commit timestamp, start timestamp and key.
    Change(Change),
    /// All changes that committed at or below this timestamp have been delivered. Checkpoints increase.
    Checkpoint(Timestamp),
}

/// An open change feed. It reads ahead by no more than the connection's flow control window.
pub struct Feed {
    nodes: Nodes,
    /// Without its position.
    request: wire::FollowRequest,
    /// The position after the last delivered event.
    position: Position,
    /// The rest of the last response, with the `deadline_ms` of each event.
    pending: VecDeque<(FeedEvent, u64)>,
    /// Of the last delivered event; 0 if it has none.
    deadline_ms: u64,
    source: Option<Source>,
    /// Outlives a cancelled call of [`Self::next`], which may be shorter than connecting or leaving a silent node.
    opening: Option<Opening>,
    silence: Silence,
    /// The backoff and deadline since the first failure after the last event.
    outage: Option<Call>,
}

/// Opens a stream at the feed's position. It also returns the nodes, which it may have gone through.
type Opening = BoxFuture<(Nodes, Result<Source, ClientError>)>;

/// An open stream, and the node that serves it.
struct Source {
    node: Arc<dyn FeedChannel>,
    stream: FollowStream,
}

impl Source {
    /// Opens a stream at the current node, or at a later one if that fails.
    async fn open(
        mut nodes: Nodes,
        request: wire::FollowRequest,
    ) -> (Nodes, Result<Self, ClientError>) {
        let opened = nodes.call(WHAT, Effect::Read, request, |node, request| async move {
            let stream = node.follow(request).await?;
            Ok(Source { node, stream })
        });
        let opened = opened.await;
        (nodes, opened)
    }
}

impl Client {
    /// Opens a change feed. Without [`FeedOptions::after`], it has every transaction that begins after this call
    /// returns, and [`Feed::position`] is the timestamp of the snapshot that it continues.
    ///
    /// A feed does not hold back garbage collection; a [`Cursor`](super::Cursor) does. To continue at a position that
    /// you have stored, use [`Client::resume_feed`].
    ///
    /// # Errors
    /// [`ClientError`]. If the position is too old, it may be [`Feed::next`] that fails.
    pub async fn feed(&self, options: FeedOptions) -> Result<Feed, ClientError> {
        // A consumer that starts now, or with an empty copy, holds nothing of another cluster.
        let identified = options.after.as_ref().is_none_or(|after| after.ts == Timestamp::ZERO);
        self.open_feed(Purpose::Application, self.cluster_id().await?, identified, 0, options).await
    }

    /// Like [`Client::feed`], for a position that was stored together with its [`Feed::cluster_id`].
    ///
    /// A position alone is a timestamp, which is also valid in a cluster that was restored from a backup before that
    /// time. With its cluster, it is refused by every other cluster, and no restore into its own cluster ends the feed.
    ///
    /// # Errors
    /// [`FeedError::HistoryDestroyed`](super::FeedError::HistoryDestroyed) if this is another cluster. Otherwise as
    /// [`Client::feed`].
    pub async fn resume_feed(
        &self,
        cluster: ClusterId,
        options: FeedOptions,
    ) -> Result<Feed, ClientError> {
        self.resume_feed_in_history(cluster, 0, options).await
    }

    /// Like [`Client::resume_feed`], for a position that was also stored with its [`Feed::history_id`].
    ///
    /// A cluster that runs on copies of another's disks has the same cluster id. With the history's id, each of the two
    /// refuses the positions that the other has reached since the copies were taken.
    ///
    /// # Errors
    /// As [`Client::resume_feed`], also for a position of another history.
    pub async fn resume_feed_in_history(
        &self,
        cluster: ClusterId,
        history_id: u64,
        options: FeedOptions,
    ) -> Result<Feed, ClientError> {
        self.check_feed_cluster(cluster).await?;
        self.open_feed(Purpose::Application, cluster, true, history_id, options).await
    }

    /// Refuses the positions of `theirs`, unless it is this cluster. Nodes of all releases can be asked.
    ///
    /// # Errors
    /// As [`Client::resume_feed`].
    #[doc(hidden)]
    pub async fn check_feed_cluster(&self, theirs: ClusterId) -> Result<(), ClientError> {
        let ours = self.cluster_id().await?;
        if ours == theirs {
            return Ok(());
        }
        let refusal = ChannelError::Refused {
            code: DESTROYED_CODE.to_owned(),
            message: format!("{FOREIGN_POSITION} {theirs}, but this is cluster {ours}"),
            hint:
                "check the endpoints; after a restore or a recovery, rebuild the copy from a new \
                   snapshot, then start again there"
                    .to_owned(),
            retryable: false,
        };
        Err(ClientError::from_channel(WHAT, refusal))
    }

    pub(super) async fn open_feed(
        &self,
        purpose: Purpose,
        cluster: ClusterId,
        identified: bool,
        history_id: u64,
        options: FeedOptions,
    ) -> Result<Feed, ClientError> {
        let mut feed = Feed {
            nodes: Nodes::new(self.core().clone()),
            request: wire::FollowRequest {
                spans: wire_spans(&options.spans),
                unordered: options.unordered,
                cluster_id: cluster.get(),
                identified,
                history_id,
                after: None,
                scope: self.core().scope.into(),
                backup: purpose == Purpose::Backup,
            },
            position: Position::at(Timestamp::ZERO),
            pending: VecDeque::new(),
            deadline_ms: 0,
            source: None,
            opening: None,
            silence: Silence::default(),
            outage: None,
        };
        match options.after {
            Some(after) => {
                feed.position = after;
                feed.resume().await?;
            }
            None => feed.start_now().await?,
        }
        Ok(feed)
    }
}

impl Feed {
    /// The cluster that serves this feed. Store it with each position, for [`Client::resume_feed`].
    pub fn cluster_id(&self) -> ClusterId {
        ClusterId(self.request.cluster_id)
    }

    /// Tells the cluster's history from that of its clones; 0 if it is not known. It changes from time to time, so store
    /// it with each position, for [`Client::resume_feed_in_history`].
    pub fn history_id(&self) -> u64 {
        self.request.history_id
    }

    /// The position after the last event that [`Self::next`] has returned. A new feed can resume there. In an
    /// unordered feed, it is the last checkpoint.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// When the value of the change that [`Self::next`] has just returned expires. `None` if it does not, and after a
    /// deletion or a checkpoint. The feed shows a deletion soon after the deadline, unless the key is written again.
    pub fn deadline(&self) -> Option<SystemTime> {
        self.deadline_ms().map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
    }

    /// As [`Self::deadline`], in Unix milliseconds.
    #[doc(hidden)]
    pub fn deadline_ms(&self) -> Option<u64> {
        Some(self.deadline_ms).filter(|ms| *ms != 0)
    }

    /// Waits for the next event. If the node fails or stays silent, the feed resumes at another one. Cancelling this
    /// call loses nothing.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if no node could serve the feed within the client's timeout; the next call tries again.
    /// Otherwise a [`FeedError`](super::FeedError), or another rejection.
    pub async fn next(&mut self) -> Result<FeedEvent, ClientError> {
        loop {
            if let Some((event, deadline_ms)) = self.pending.pop_front() {
                self.deadline_ms = deadline_ms;
                self.advance(&event);
                return Ok(event);
            }
            if self.source.is_none() {
                self.resume().await?;
            }
            match self.receive().await {
                Some(Ok(response)) => self.queue(response),
                Some(Err(error)) => self.recover(error).await?,
                None => {}
            }
        }
    }

    /// Waits for the next response; `None` if there is none yet. After a long silence, it opens a stream at another
    /// node. It keeps the old stream until that has succeeded, because the cause may be an outage of the whole cluster.
    async fn receive(&mut self) -> Option<Result<wire::FollowResponse, ChannelError>> {
        let runtime = self.nodes.core.runtime.clone();
        let Source { node, stream } = self.source.as_mut()?;
        let received = node.received_bytes();
        let left =
            self.silence.left(&*runtime, self.position.ts, received, self.nodes.has_client_moved());
        let waited = runtime.timeout(left, stream.next()).await;
        let response = match waited {
            Ok(response) => Some(response),
            Err(_) if node.received_bytes() != received => return None,
            Err(_) => {
                let replacing = self.opening.get_or_insert_with(|| {
                    let mut nodes = self.nodes.clone();
                    let request = resumed(&self.request, &self.position);
                    Box::pin(async move {
                        nodes.fail_over().await;
                        Source::open(nodes, request).await
                    })
                });
                tokio::select! {
                    biased;
                    response = stream.next() => Some(response),
                    (nodes, opened) = replacing => {
                        self.nodes = nodes;
                        if let Ok(replacement) = opened {
                            self.source = Some(replacement);
                        }
                        None
                    }
                }
            }
        };
        self.opening = None;
        self.silence.end(runtime.now());
        response.map(|response| response.unwrap_or_else(|| Err(ended())))
    }

    /// The results of [`Self::next`], as a stream that never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<FeedEvent, ClientError>> + Send {
        stream::unfold(self, |mut feed| async move { Some((feed.next().await, feed)) })
    }

    fn advance(&mut self, event: &FeedEvent) {
        match event {
            FeedEvent::Checkpoint(ts) => self.position = Position::at(*ts),
            FeedEvent::Change(_) if self.request.unordered => {}
            FeedEvent::Change(change) if mutant!("feed-resumes-at-timestamp") => {
                self.position = Position::at(change.commit_ts);
            }
            FeedEvent::Change(change) => self.position = change.position(),
        }
    }

    fn queue(&mut self, response: wire::FollowResponse) {
        self.outage = None;
        self.request.history_id = response.history_id;
        for change in response.changes {
            let deadline_ms = change.deadline_ms;
            self.pending.push_back((FeedEvent::Change(change.into()), deadline_ms));
        }
        if response.checkpoint != 0 {
            self.pending.push_back((FeedEvent::Checkpoint(Timestamp(response.checkpoint)), 0));
        }
    }

    /// Opens the first stream, whose first checkpoint is the starting position.
    async fn start_now(&mut self) -> Result<(), ClientError> {
        let opened =
            self.nodes.call(WHAT, Effect::Read, self.request.clone(), |node, request| async move {
                let mut stream = node.follow(request).await?;
                let first = stream.next().await.unwrap_or_else(|| Err(ended()))?;
                Ok((first, Source { node, stream }))
            });
        let (first, source) = opened.await?;
        self.request.history_id = first.history_id;
        self.position = Position::at(Timestamp(first.checkpoint));
        self.source = Some(source);
        Ok(())
    }

    async fn resume(&mut self) -> Result<(), ClientError> {
        let opening = self.opening.get_or_insert_with(|| {
            Box::pin(Source::open(self.nodes.clone(), resumed(&self.request, &self.position)))
        });
        let (nodes, opened) = opening.await;
        self.opening = None;
        self.nodes = nodes;
        self.source = Some(opened?);
        Ok(())
    }

    /// Drops the failed stream, and pauses before the next attempt.
    async fn recover(&mut self, error: ChannelError) -> Result<(), ClientError> {
        self.source = None;
        if let ChannelError::Refused { retryable: false, .. } = error {
            return Err(ClientError::from_channel(WHAT, error));
        }
        self.nodes.fail_over().await;
        let core = &self.nodes.core;
        let outage = self.outage.get_or_insert_with(|| core.call(WHAT, Effect::Read));
        let reason = RetryReason::new(RetryDelay::Grow, error.to_string());
        let paused = outage.pause(&*core.runtime, vec![reason]).await;
        paused.inspect_err(|_| self.outage = None)
    }
}

/// `request`, for the changes after `position`.
fn resumed(request: &wire::FollowRequest, position: &Position) -> wire::FollowRequest {
    wire::FollowRequest { after: Some(position.clone().into()), ..request.clone() }
}

fn ended() -> ChannelError {
    ChannelError::Unknown("the node ended the stream".to_owned())
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use cribwork_types::Runtime;

    use super::*;
    use crate::feed::silence::{SILENCE_MIN, SUSPECT_SILENCE};
    use crate::routing::nodes::{Connect, Failover};
    use crate::testing::{Cluster, bytes};

    /// A node whose feed has one checkpoint, just after the position. At the endpoint, it has none.
    struct Node(String);

    fn unused<T>() -> Result<T, ChannelError> {
        Err(ChannelError::refused("not here"))
    }

    #[async_trait]
    impl FeedChannel for Node {
        async fn follow(&self, request: wire::FollowRequest) -> Result<FollowStream, ChannelError> {
            let checkpoint = Position::from(request.after.unwrap()).ts.get() + 1;
            let response = wire::FollowResponse { checkpoint, ..Default::default() };
            Ok(stream::iter((self.0 != "fake").then_some(Ok(response)))
                .chain(stream::pending())
                .boxed())
        }

        async fn status(
            &self,
            _: wire::StatusRequest,
        ) -> Result<wire::StatusResponse, ChannelError> {
            unused()
        }

        async fn open_cursor(&self, _: wire::OpenRequest) -> Result<wire::Cursor, ChannelError> {
            unused()
        }

        async fn commit_cursor(
            &self,
            _: wire::CommitRequest,
        ) -> Result<wire::Cursor, ChannelError> {
            unused()
        }

        async fn cursors(&self) -> Result<wire::ListResponse, ChannelError> {
            unused()
        }

        async fn delete_cursor(
            &self,
            _: wire::DeleteRequest,
        ) -> Result<wire::DeleteResponse, ChannelError> {
            unused()
        }
    }

    /// A feed that has no stream yet.
    fn feed_at(client: &Client, position: Timestamp) -> Feed {
        let connect: Connect<Arc<dyn FeedChannel>> =
            |_, address| Box::pin(async { Ok(Arc::new(Node(address)) as Arc<dyn FeedChannel>) });
        Feed {
            nodes: Failover::with(client.core().clone(), SILENCE_MIN, connect, |_| 0),
            request: wire::FollowRequest::default(),
            position: Position::at(position),
            pending: VecDeque::new(),
            deadline_ms: 0,
            source: None,
            opening: None,
            silence: Silence::default(),
            outage: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_feed_leaves_a_silent_node_even_if_its_calls_are_cancelled() {
        let cluster = Cluster::new(&[]);
        let (runtime, now) = (&cluster.runtime, Timestamp::new(cluster.runtime.wall_ms(), 0));
        let mut feed = feed_at(&cluster.client().await, now);
        let event = loop {
            match runtime.timeout(SILENCE_MIN / 8, feed.next()).await {
                Ok(event) => break event,
                Err(_) => assert!(runtime.now() < SILENCE_MIN * 2, "it stays at the silent node"),
            }
        };
        assert_eq!(event, Ok(FeedEvent::Checkpoint(Timestamp(now.get() + 1))));
        assert!(runtime.now() >= SILENCE_MIN, "{:?}", runtime.now());
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_calls_neither_hide_a_frozen_node_nor_abandon_a_connection() {
        let connect: Connect<Arc<dyn FeedChannel>> = |_, address| {
            Box::pin(async move {
                let delay = if address == "frozen" { SILENCE_MIN * 100 } else { SILENCE_MIN / 4 };
                tokio::time::sleep(delay).await;
                Ok(Arc::new(Node(address)) as Arc<dyn FeedChannel>)
            })
        };
        for first in ["frozen", "fake"] {
            let cluster = Cluster::new(&[]);
            let runtime = &cluster.runtime;
            let client = cluster.client_with(crate::ClientOptions::new([first, "distant"])).await;
            let mut feed = feed_at(&client, Timestamp::new(runtime.wall_ms(), 0));
            feed.nodes = Failover::with(client.core().clone(), SILENCE_MIN, connect, |_| 0);
            let event = loop {
                match runtime.timeout(SILENCE_MIN / 8, feed.next()).await {
                    Ok(event) => break event,
                    Err(_) => assert!(runtime.now() < SILENCE_MIN * 3, "it never leaves {first}"),
                }
            };
            assert!(matches!(event, Ok(FeedEvent::Checkpoint(_))), "{event:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_feed_soon_goes_where_other_calls_have_failed_over() {
        let cluster = Cluster::new(&[]);
        let client = cluster.client_with(crate::ClientOptions::new(["fake", "b", "c"])).await;
        let mut feed = feed_at(&client, Timestamp::ZERO);
        feed.resume().await.unwrap();
        client.core().preferred.on_served(None, "c", &[]);
        let begun = client.now();
        assert_eq!(feed.next().await, Ok(FeedEvent::Checkpoint(Timestamp(1))));
        assert_eq!(
            (client.now() - begun, client.core().preferred.get()),
            (SUSPECT_SILENCE, Some("c".to_owned()))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_endpoint_can_tell_a_feed_that_its_cluster_is_gone() {
        let client = Cluster::new(&[]).client().await;
        let endpoints = client.core().options.endpoints.clone();
        let connect: Connect<String> = |_, address| Box::pin(async { Ok(address) });
        let mut nodes = Failover::with(client.core().clone(), Duration::MAX, connect, |_| 0);
        for _ in &endpoints {
            nodes.fail_over().await;
        }
        let refuse = |address: String, ()| async move {
            Err::<(), _>(ChannelError::Refused {
                code: DESTROYED_CODE.to_owned(),
                message: format!("the position is from cluster 7, but this is cluster {address}"),
                hint: String::new(),
                retryable: false,
            })
        };
        let error = nodes.call(WHAT, Effect::Read, (), refuse).await.unwrap_err().to_string();
        let said = format!("this is cluster {}", endpoints[0]);
        assert!(error.contains(&said), "a stranger ended the feed: {error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_feed_resumes_between_the_changes_of_one_transaction() {
        let change = |key| wire::Change {
            key: bytes(key),
            start_ts: 10,
            commit_ts: 20,
            ..Default::default()
        };
        let response = wire::FollowResponse { changes: vec![change("a")], ..Default::default() };
        let mut feed = feed_at(&Cluster::new(&[]).client().await, Timestamp::ZERO);
        let (node, stream) = (Arc::new(Node(String::new())), stream::iter([Ok(response)]).boxed());
        feed.source = Some(Source { node, stream });
        assert_eq!(feed.next().await, Ok(FeedEvent::Change(change("a").into())));
        let after = |key| Change::from(change(key)).position();
        assert!(*feed.position() < after("b"), "the feed would resume after an undelivered change");
        assert_eq!(*feed.position(), after("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_belongs_only_to_its_change() {
        let changes =
            [5, 0, 7].map(|deadline_ms| wire::Change { deadline_ms, ..Default::default() });
        let mut feed = feed_at(&Cluster::new(&[]).client().await, Timestamp::ZERO);
        feed.queue(wire::FollowResponse {
            changes: changes.into(),
            checkpoint: 9,
            ..Default::default()
        });
        for ms in [Some(5), None, Some(7), None] {
            feed.next().await.unwrap();
            let expected = ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
            assert_eq!(feed.deadline(), expected);
        }
    }
}
