//! What a transaction has left behind, wherever that is: nothing leads from a transaction to its keys, so all ranges
//! are asked, one after the other.

use std::sync::Arc;

use cribwork_proto::cribwork::txn::{Trace, TracesRequest};
use cribwork_proto::kvrpcpb::LockInfo;
use cribwork_types::{KeyRange, RangeId, Timestamp};

use crate::ClientError;
use crate::core::Core;
use crate::request::Effect;
use crate::send::txn_route_key;

/// What a transaction has left behind in a part of a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Traces {
    /// The range.
    pub range: RangeId,
    /// Keys that it has locked, in order.
    pub locks: Vec<LockInfo>,
    /// What it has committed or rolled back, in key order.
    pub records: Vec<Trace>,
}

/// A walk over keys in search of one transaction. It changes nothing, and sees each part as it is when it gets there.
pub struct TracesWalk {
    core: Arc<Core>,
    start_ts: Timestamp,
    /// As stored; none at the end.
    rest: Option<KeyRange>,
}

impl TracesWalk {
    /// Over plain `keys`.
    pub(crate) fn new(core: Arc<Core>, start_ts: Timestamp, keys: &KeyRange) -> Self {
        let end = match keys.end.is_empty() {
            true => keys.end.clone(),
            false => txn_route_key(&keys.end),
        };
        let start = match keys.start.is_empty() {
            true => keys.start.clone(),
            false => txn_route_key(&keys.start),
        };
        Self { core, start_ts, rest: Some(KeyRange { start, end }).filter(|rest| !rest.is_empty()) }
    }

    /// The next part; `None` at the end. Each is a call of its own, as far as time limits go.
    ///
    /// # Errors
    /// [`ClientError`]; the walk can go on where it was.
    pub async fn next(&mut self) -> Result<Option<Traces>, ClientError> {
        let Some(KeyRange { start, end }) = self.rest.clone() else { return Ok(None) };
        let mut call = self.core.call("look for a transaction", Effect::Read);
        let (route, answer) = loop {
            let route = self.core.route(&mut call, &start).await?;
            let request = TracesRequest {
                start_ts: self.start_ts.get(),
                start: start.clone(),
                end: end.clone(),
                ..Default::default()
            };
            match self.core.attempt(&call, &route, request).await? {
                Ok(answer) => break (route, answer),
                Err(setback) => call.pause(&*self.core.runtime, vec![setback]).await?,
            }
        };
        if !answer.error.is_empty() {
            return Err(ClientError::server(answer.error));
        }
        let range = &route.descriptor;
        let next = if answer.next.is_empty() { range.span.end.clone() } else { answer.next };
        let rest = KeyRange { start: next, end };
        self.rest = (!rest.start.is_empty() && !rest.is_empty()).then_some(rest);
        Ok(Some(Traces { range: range.id, locks: answer.locks, records: answer.records }))
    }
}
