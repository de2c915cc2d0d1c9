//! Finds the locks and MVCC records of one transaction. No index leads from a transaction to its keys, so this scans
//! the ranges one by one.

use std::sync::Arc;

use cribwork_proto::cribwork::txn::{Trace, TracesRequest};
use cribwork_proto::kvrpcpb::LockInfo;
use cribwork_types::{KeyRange, RangeId, Timestamp, key};

use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::txn_route_key;

/// The locks and MVCC records of a transaction in part of a range.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnRecords {
    /// The range.
    pub range: RangeId,
    /// Its locks, in key order.
    pub locks: Vec<LockInfo>,
    /// Its commit and rollback records, in key order.
    pub records: Vec<Trace>,
}

/// A read-only scan for one transaction's locks and records. It is not a snapshot: each part is read when it is
/// requested.
pub struct TxnRecordScan {
    core: Arc<Core>,
    start_ts: Timestamp,
    /// The remaining span, encoded; `None` at the end.
    rest: Option<KeyRange>,
}

impl TxnRecordScan {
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
    pub async fn next(&mut self) -> Result<Option<TxnRecords>, ClientError> {
        let Some(KeyRange { start, end }) = self.rest.clone() else { return Ok(None) };
        let mut call = self.core.call("scan transaction records", Effect::Read);
        let (route, response) = loop {
            let route = self.core.route(&mut call, &start).await?;
            let request = TracesRequest {
                start_ts: self.start_ts.get(),
                start: start.clone(),
                end: end.clone(),
                ..Default::default()
            };
            match self.core.attempt(&call, &route, request).await? {
                Ok(response) => break (route, response),
                Err(reason) => call.pause(&*self.core.runtime, vec![reason]).await?,
            }
        };
        if !response.error.is_empty() {
            return Err(ClientError::server(response.error));
        }
        let range = &route.descriptor;
        let next =
            if response.next.is_empty() { key::ceiling(&range.span.end) } else { response.next };
        let rest = KeyRange { start: next, end };
        self.rest = (!rest.start.is_empty() && !rest.is_empty()).then_some(rest);
        Ok(Some(TxnRecords { range: range.id, locks: response.locks, records: response.records }))
    }
}
