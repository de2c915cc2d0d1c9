//! `UnsafeDestroyRange`: everything that transactions have written to an interval of keys goes at once, in the
//! whole cluster.
//!
//! Clients send it to every store, and each of them sees to all ranges: one whose leader moves from a store
//! that has not been asked yet to one that has answered already would be left out.
//!
//! It goes on when its client has given up. Whoever asks again has every range looked at again, for somebody may have
//! written since; but where nothing is left that is quick.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::KeySpan;
use cribwork_proto::kvrpcpb::{
    DeleteRangeRequest, UnsafeDestroyRangeRequest, UnsafeDestroyRangeResponse,
};
use cribwork_types::KeyRange;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::ServerError;
use crate::dialect::Dialect;
use crate::kv::call::Command;
use crate::kv::checks;
use crate::kv::core::Core;
use crate::kv::failure::Failure;
use crate::kv::leaders::Leaders;

/// Ranges in which one call deletes at a time.
const RANGES_AT_ONCE: usize = 16;
/// How long ranges that cannot be reached are tried, all in all: longer than any client waits.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before a range is looked up again.
const RETRY: Duration = Duration::from_millis(50);

impl Command for UnsafeDestroyRangeRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        core: &Arc<Core>,
        _: Dialect,
    ) -> Result<UnsafeDestroyRangeResponse, Failure> {
        checks::key(&self.start_key)?;
        checks::key(&self.end_key)?;
        let keys = KeyRange { start: self.start_key, end: self.end_key };
        if !keys.is_empty() {
            core.ranges.destroy(keys).await?;
        }
        Ok(UnsafeDestroyRangeResponse::default())
    }
}

impl Leaders {
    /// Deletes all that transactions have written to `keys` (plain), in every range. Done when all leaders have
    /// applied it.
    pub(crate) async fn destroy(&self, keys: KeyRange) -> Result<(), ServerError> {
        let deadline = self.runtime().now() + PATIENCE;
        let span = KeySpan::of(&keys).encoded().clone();
        // What is not listed, for whatever reason, goes one range after the other.
        let bounds = self.bounds(&span).await.unwrap_or_default();
        let ends: Vec<Bytes> = bounds.iter().cloned().chain([span.end]).collect();
        let mut parts = std::iter::once(span.start).chain(bounds).zip(ends);
        let (mut under_way, mut outcome) = (FuturesUnordered::new(), Ok(()));
        loop {
            while under_way.len() < RANGES_AT_ONCE
                && let Some((start, end)) = parts.next()
            {
                under_way.push(self.destroy_between(start, end, &keys, deadline));
            }
            match under_way.next().await {
                // The others are to be rid of their keys all the same.
                Some(part) => outcome = outcome.and(part),
                None => return outcome,
            }
        }
    }

    /// Deletes them between two bounds (encoded), in one range after the other.
    async fn destroy_between(
        &self,
        mut at: Bytes,
        end: Bytes,
        keys: &KeyRange,
        deadline: Duration,
    ) -> Result<(), ServerError> {
        let runtime = self.runtime();
        while end.is_empty() || at < end {
            match self.limited(self.destroy_in_one(&at, keys)).await {
                Ok(next) if next.is_empty() => break,
                Ok(next) => at = next,
                Err(error) if runtime.now() >= deadline => return Err(error),
                Err(_) => runtime.sleep(RETRY).await,
            }
        }
        Ok(())
    }

    /// Deletes them in the range that holds `bound`; where the next one begins.
    async fn destroy_in_one(&self, bound: &Bytes, keys: &KeyRange) -> Result<Bytes, ServerError> {
        let mut route = self.route(bound).await?;
        let request = DeleteRangeRequest {
            context: Some(route.context),
            start_key: keys.start.clone(),
            end_key: keys.end.clone(),
            ..DeleteRangeRequest::default()
        };
        let answer = route.client.kv_delete_range(request).await?.into_inner();
        match answer.region_error {
            Some(error) => Err(ServerError::NotFound(error.message)),
            None if !answer.error.is_empty() => Err(ServerError::Invalid(answer.error)),
            None => Ok(route.end),
        }
    }
}
