//! Finds the locks and MVCC records of one transaction. No index leads from a transaction to its keys, so this scans
//! the ranges one by one.

use std::sync::Arc;

use cribwork_proto::cribwork::txn::{Trace, TracesRequest};
use cribwork_proto::kvrpcpb::LockInfo;
use cribwork_types::{KeyRange, RangeId, Timestamp};

use crate::ClientError;
use crate::core::Core;
use crate::request::Effect;
use crate::send::txn_route_key;

/// The locks and MVCC records of a transaction in part of a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Traces {
    /// The range.
    pub range: RangeId,
    /// Its locks, in key order.
    pub locks: Vec<LockInfo>,
    /// Its commit and rollback records, in key order.
    pub records: Vec<Trace>,
}

/// A read-only scan for one transaction's locks and records. It is not a snapshot: each part is read when it is
/// requested.
pub struct TracesWalk {
    core: Arc<Core>,
    start_ts: Timestamp,
    /// The remaining span, encoded; `None` at the end.
    rest: Option<KeyRange>,
}

impl TracesWalk {
    /// Starts a scan of the user keys in `keys`.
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

    /// Returns the next part; `None` at the end. Each part has its own timeout.
    ///
    /// # Errors
    /// [`ClientError`]; the scan can continue where it stopped.
    pub async fn next(&mut self) -> Result<Option<Traces>, ClientError> {
        let Some(KeyRange { start, end }) = self.rest.clone() else { return Ok(None) };
        let mut call = self.core.call("scan transaction records", Effect::Read);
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
