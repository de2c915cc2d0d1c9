//! The change feed and the cursors of a keyspace. All keyspaces share the names of cursors.

use async_trait::async_trait;
use cribwork_proto::cribwork::feed::{self, Cursor, Position, Scope, Span};
use cribwork_types::KeyRange;
use cribwork_types::keyspace::Prefix;
use futures_util::{StreamExt, TryStreamExt};

use super::InKeyspace;
use super::bounds::strip;
use crate::channel::{ChannelError, FeedChannel, FollowStream};

impl InKeyspace<dyn FeedChannel> {
    /// No spans mean all keys of the keyspace.
    fn outer_spans(&self, mut spans: Vec<Span>) -> Vec<Span> {
        if spans.is_empty() {
            spans.push(Span::default());
        }
        spans.into_iter().map(|span| self.prefix.add_to_span(&span.into()).into()).collect()
    }

    fn outer_position(&self, position: Option<Position>) -> Option<Position> {
        position.map(|it| Position { key: self.prefix.add_to(&it.key), ..it })
    }

    fn inside(&self, mut cursor: Cursor) -> Result<Cursor, ChannelError> {
        let spans: Vec<KeyRange> = cursor.spans.drain(..).map(Into::into).collect();
        if Prefix::of_spans(&spans) != Some(self.prefix) {
            let why = format!(
                "the cursor {} follows keys outside this keyspace; use another name",
                cursor.name
            );
            return Err(ChannelError::refused(why));
        }
        cursor
            .spans
            .extend(spans.iter().filter_map(|it| self.prefix.strip_from_span(it)).map(Span::from));
        cursor.position.iter_mut().for_each(|it| strip(self.prefix, &mut it.key));
        Ok(cursor)
    }

    /// Fails if the name belongs to a cursor outside the keyspace.
    async fn find(&self, name: &str) -> Result<Option<Cursor>, ChannelError> {
        let mut cursors = self.inner.cursors().await?.cursors.into_iter();
        cursors.find(|it| it.name == name).map(|it| self.inside(it)).transpose()
    }
}

#[async_trait]
impl FeedChannel for InKeyspace<dyn FeedChannel> {
    fn received_bytes(&self) -> u64 {
        self.inner.received_bytes()
    }

    async fn follow(&self, request: feed::FollowRequest) -> Result<FollowStream, ChannelError> {
        let spans = self.outer_spans(request.spans);
        let after = self.outer_position(request.after);
        let prefix = self.prefix;
        let scope = Scope::Keyspace.into();
        let responses =
            self.inner.follow(feed::FollowRequest { spans, after, scope, ..request }).await?;
        let inside = move |mut response: feed::FollowResponse| {
            response.changes.iter_mut().for_each(|change| strip(prefix, &mut change.key));
            response
        };
        Ok(responses.map_ok(inside).boxed())
    }

    async fn status(
        &self,
        request: feed::StatusRequest,
    ) -> Result<feed::StatusResponse, ChannelError> {
        let spans = self.outer_spans(request.spans);
        let scope = Scope::Keyspace.into();
        let mut status = self.inner.status(feed::StatusRequest { spans, scope, ..request }).await?;
        let keys = status.blocker.iter_mut().flat_map(|it| [&mut it.key, &mut it.primary]);
        keys.for_each(|key| strip(self.prefix, key));
        Ok(status)
    }

    async fn check(
        &self,
        request: feed::CheckRequest,
    ) -> Result<feed::CheckResponse, ChannelError> {
        // The client asks only about the history of the whole cluster, so the request names no key.
        self.inner.check(request).await
    }

    async fn open_cursor(&self, request: feed::OpenRequest) -> Result<Cursor, ChannelError> {
        let kept =
            self.find(&request.name).await?.filter(|_| request.spans.is_empty() && !request.reset);
        let spans = self.outer_spans(kept.map_or(request.spans, |cursor| cursor.spans));
        let after = self.outer_position(request.after);
        self.inside(self.inner.open_cursor(feed::OpenRequest { spans, after, ..request }).await?)
    }

    async fn commit_cursor(&self, request: feed::CommitRequest) -> Result<Cursor, ChannelError> {
        let position = self.outer_position(request.position);
        self.inside(self.inner.commit_cursor(feed::CommitRequest { position, ..request }).await?)
    }

    async fn cursors(&self) -> Result<feed::ListResponse, ChannelError> {
        let cursors = self.inner.cursors().await?.cursors.into_iter();
        Ok(feed::ListResponse { cursors: cursors.filter_map(|it| self.inside(it).ok()).collect() })
    }

    async fn delete_cursor(
        &self,
        request: feed::DeleteRequest,
    ) -> Result<feed::DeleteResponse, ChannelError> {
        self.find(&request.name).await?;
        self.inner.delete_cursor(request).await
    }
}
