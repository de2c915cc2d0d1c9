//! [`Feed`]: a stream of changes that survives the failure of the node that serves it.

use std::collections::VecDeque;

use cribwork_proto::cribwork::feed as wire;
use cribwork_types::feed::{DESTROYED_CODE, Position};
use cribwork_types::{ClusterId, KeyRange, Timestamp, mutant};
use futures_util::{Stream, StreamExt, stream};

use super::nodes::Nodes;
use super::wire_spans;
use crate::channel::{ChannelError, FOREIGN_POSITION, FollowStream};
use crate::routing::call::{Call, RetryDelay, RetryReason};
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

/// One committed put or deletion.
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
    /// The rest of the last response.
    pending: VecDeque<FeedEvent>,
    stream: Option<FollowStream>,
    /// The backoff and deadline since the first failure after the last event.
    outage: Option<Call>,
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
        self.open_feed(self.cluster_id().await?, identified, options).await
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
        self.check_feed_cluster(cluster).await?;
        self.open_feed(cluster, true, options).await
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

    async fn open_feed(
        &self,
        cluster: ClusterId,
        identified: bool,
        options: FeedOptions,
    ) -> Result<Feed, ClientError> {
        let (spans, unordered) = (wire_spans(&options.spans), options.unordered);
        let cluster_id = cluster.get();
        let mut feed = Feed {
            nodes: Nodes::new(self.core().clone()),
            request: wire::FollowRequest {
                spans,
                unordered,
                cluster_id,
                identified,
                after: None,
                scope: self.core().scope.into(),
            },
            position: Position::at(Timestamp::ZERO),
            pending: VecDeque::new(),
            stream: None,
            outage: None,
        };
        match options.after {
            Some(after) => {
                feed.position = after;
                feed.stream = Some(feed.resume().await?);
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

    /// The position after the last event that [`Self::next`] has returned. A new feed can resume there. In an
    /// unordered feed, it is the last checkpoint.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Waits for the next event. If the node fails, the feed resumes at another one. Cancelling this call loses nothing.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if no node could serve the feed within the client's timeout; the next call tries again.
    /// Otherwise a [`FeedError`](super::FeedError), or another rejection.
    pub async fn next(&mut self) -> Result<FeedEvent, ClientError> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                self.advance(&event);
                return Ok(event);
            }
            let received = match &mut self.stream {
                Some(stream) => stream.next().await,
                None => {
                    self.stream = Some(self.resume().await?);
                    continue;
                }
            };
            match received.unwrap_or_else(|| Err(ended())) {
                Ok(response) => self.queue(response),
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// The results of [`Self::next`], as a stream that never ends.
    pub fn into_stream(self) -> impl Stream<Item = Result<FeedEvent, ClientError>> + Send {
        stream::unfold(self, |mut feed| async move { Some((feed.next().await, feed)) })
    }

    fn advance(&mut self, event: &FeedEvent) {
        match event {
            FeedEvent::Checkpoint(ts) => self.position = Position::at(*ts),
            FeedEvent::Change(_) if self.request.unordered => {}
            FeedEvent::Change(change) if mutant!(FeedResumesAtTimestamp) => {
                self.position = Position::at(change.commit_ts);
            }
            FeedEvent::Change(change) => self.position = change.position(),
        }
    }

    fn queue(&mut self, response: wire::FollowResponse) {
        self.outage = None;
        self.pending.extend(response.changes.into_iter().map(|it| FeedEvent::Change(it.into())));
        if response.checkpoint != 0 {
            self.pending.push_back(FeedEvent::Checkpoint(Timestamp(response.checkpoint)));
        }
    }

    /// Opens the first stream, whose first checkpoint is the starting position.
    async fn start_now(&mut self) -> Result<(), ClientError> {
        let opened =
            self.nodes.call(WHAT, Effect::Read, self.request.clone(), |node, request| async move {
                let mut stream = node.follow(request).await?;
                let first = stream.next().await.unwrap_or_else(|| Err(ended()))?;
                Ok((Timestamp(first.checkpoint), stream))
            });
        let (start, stream) = opened.await?;
        (self.position, self.stream) = (Position::at(start), Some(stream));
        Ok(())
    }

    async fn resume(&mut self) -> Result<FollowStream, ClientError> {
        let after = Some(self.position.clone().into());
        let request = wire::FollowRequest { after, ..self.request.clone() };
        self.nodes
            .call(
                WHAT,
                Effect::Read,
                request,
                |node, request| async move { node.follow(request).await },
            )
            .await
    }

    /// Drops the failed stream, and pauses before the next attempt.
    async fn recover(&mut self, error: ChannelError) -> Result<(), ClientError> {
        self.stream = None;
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

fn ended() -> ChannelError {
    ChannelError::Unknown("the node ended the stream".to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::routing::nodes::Failover;
    use crate::testing::{Cluster, bytes};

    #[tokio::test(start_paused = true)]
    async fn only_an_endpoint_can_tell_a_feed_that_its_cluster_is_gone() {
        let client = Cluster::new(&[]).client().await;
        let endpoints = client.core().options.endpoints.clone();
        let mut nodes = Failover::with(client.core().clone(), Duration::MAX, |_, address| {
            Box::pin(async { Ok(address) })
        });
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
        let mut feed = Feed {
            nodes: Nodes::new(Cluster::new(&[]).client().await.core().clone()),
            request: wire::FollowRequest::default(),
            position: Position::at(Timestamp::ZERO),
            pending: VecDeque::new(),
            stream: Some(stream::iter([Ok(response)]).boxed()),
            outage: None,
        };
        assert_eq!(feed.next().await, Ok(FeedEvent::Change(change("a").into())));
        let after = |key| Change::from(change(key)).position();
        assert!(*feed.position() < after("b"), "the feed would resume after an undelivered change");
        assert_eq!(*feed.position(), after("a"));
    }
}
