//! `cribwork.txn.Txn/Traces`: lists the locks and MVCC records of one transaction in a range.
//!
//! TiKV's `MvccGetByStartTs` cannot serve this purpose: it returns one key of the range, and no position from which to
//! resume.

use std::sync::Arc;

use cribwork_mvcc::{TxnRecordsParams, WriteKind, txn_records};
use cribwork_proto::cribwork::txn::{Trace, TracesRequest, TracesResponse};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{Context, LockInfo, Op};
use cribwork_types::{KeyRange, Timestamp};
use prost::Message;
use tokio::task::yield_now;

use crate::request::call::Call;
use crate::request::context::raw_key;
use crate::request::failure::Failure;
use crate::request::key_error::lock_info;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::request::response::{ErrorField, KvResponse};
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::disk_reads::StepKind;

/// Rows that are scanned before the task yields.
const STEP_ROWS: usize = 1024;
/// The response ends after this many steps, which take some tens of milliseconds.
const STEPS_MAX: usize = 32;
/// A step ends, and so does the response, once it has found this many bytes.
const FOUND_BYTES: usize = 256 << 10;

impl KvResponse for TracesResponse {
    fn region_error(&mut self) -> &mut Option<Box<errorpb::Error>> {
        &mut self.region_error
    }

    fn error_field(&mut self) -> ErrorField<'_> {
        ErrorField::Text(&mut self.error)
    }

    fn locks(&mut self) -> &mut [LockInfo] {
        &mut self.locks
    }
}

impl Call for TracesRequest {
    type Response = TracesResponse;
    const KIND: Kind = Kind::Traces;

    fn context(&self) -> Option<&Context> {
        self.context.as_ref()
    }
}

fn trace(found: cribwork_mvcc::TxnWrite) -> Trace {
    let op = match found.kind {
        WriteKind::Put => Op::Put,
        WriteKind::Delete => Op::Del,
        WriteKind::Lock => Op::Lock,
        WriteKind::Rollback => Op::Rollback,
    };
    Trace { key: found.key, op: op.into(), commit_ts: found.commit_ts.get() }
}

impl Command for TracesRequest {
    async fn run(self, scheduler: &Arc<Scheduler>, _: &Origin) -> Result<TracesResponse, Failure> {
        let target = scheduler.target(self.context())?;
        scheduler.wait_for_parked(target.replica.range_id()).await?;
        let handle = scheduler.read(&target).await?;
        let snapshot = scheduler.open(&target, &handle)?;
        // `start` is a stored key, so it is compared with the bounds without encoding.
        raw_key(snapshot.range, &self.start)?;
        let start_ts = Timestamp(self.start_ts);
        let requested = KeyRange { start: self.start, end: self.end };
        let mut stored = requested.intersection(&snapshot.range.span);
        let mut response = TracesResponse::default();
        for step in 1.. {
            let (rows_max, bytes_max) = (STEP_ROWS, FOUND_BYTES);
            let params = TxnRecordsParams { start_ts, stored: &stored, rows_max, bytes_max };
            let read = || txn_records(&snapshot.view, &params);
            let outcome = scheduler.disk.step(StepKind::Scan, read).await?;
            response.locks.extend(outcome.locks.into_iter().map(lock_info));
            response.records.extend(outcome.records.into_iter().map(trace));
            let Some(next) = outcome.next else { break };
            if step == STEPS_MAX || response.encoded_len() >= FOUND_BYTES {
                response.next = next;
                break;
            }
            stored.start = next;
            yield_now().await;
        }
        Ok(response)
    }
}
