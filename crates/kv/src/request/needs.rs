//! The rights that each request needs. The scheduler checks them before the request has any effect.
//!
//! An interval must be granted as a whole. It is never clipped, because clients take a short response for complete.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::Access::{self, Read, Write};
use cribwork_auth::Space::{self, Raw, Txn};
use cribwork_auth::{Need, Right, Rights};
use cribwork_mvcc::KeySpan;
use cribwork_proto::cribwork::txn::{RefreshRequest, TracesRequest};
use cribwork_proto::kvrpcpb::{
    self, BatchGetRequest, BatchRollbackRequest, CheckSecondaryLocksRequest, CheckTxnStatusRequest,
    CleanupRequest, CommitRequest, DeleteRangeRequest, GetRequest, PessimisticLockRequest,
    PessimisticRollbackRequest, PrewriteRequest, RawBatchDeleteRequest, RawBatchGetRequest,
    RawBatchPutRequest, RawBatchScanRequest, RawCasRequest, RawChecksumRequest,
    RawDeleteRangeRequest, RawDeleteRequest, RawGetKeyTtlRequest, RawGetRequest, RawPutRequest,
    RawScanRequest, ResolveLockRequest, ScanLockRequest, ScanRequest, SplitRegionRequest,
    TxnHeartBeatRequest, UnsafeDestroyRangeRequest,
};
use cribwork_types::redact::Shown;
use cribwork_types::{KeyRange, Timestamp, mutant};

use crate::request::carried::{carried_spans, checked_keys, read_spans};
use crate::request::context::scanned;

/// A transaction that is older than this needs the right `hold` to take or keep locks, which hold back GC.
const LOCK_AGE_MAX: Duration = Duration::from_secs(3600);

/// What a request needs.
pub(crate) trait Needs {
    /// Checks that `rights` allow the request at the cluster time `now_ms`. It has no default, so that a new request
    /// cannot go unchecked.
    fn needs(&self, rights: &Rights, now_ms: u64) -> Result<(), Need>;

    /// What the request acts on, if the audit log records it.
    fn audited(&self) -> Option<String> {
        None
    }
}

fn span(rights: &Rights, access: Access, space: Space, keys: &KeyRange) -> Result<(), Need> {
    rights.check_span(access, space, &keys.start, &keys.end)
}

/// Checks spans whose changes a response would reveal. A leader checks them with the node's rights.
fn readable<'s>(
    rights: &Rights,
    spans: impl Iterator<Item = &'s kvrpcpb::KeyRange>,
) -> Result<(), Need> {
    let mut spans = spans.filter(|_| !mutant!("checked-reads-unauthorized"));
    spans.try_for_each(|span| rights.check_span(Read, Txn, &span.start_key, &span.end_key))
}

fn lock_age(rights: &Rights, start_ts: u64, now_ms: u64) -> Result<(), Need> {
    let age = Duration::from_millis(now_ms.saturating_sub(Timestamp(start_ts).physical_ms()));
    if age > LOCK_AGE_MAX { rights.check_cluster(Right::Hold) } else { Ok(()) }
}

/// Checks the keys of new locks, and those that the locks name: nodes act on these when they resolve the locks.
fn new_locks(
    rights: &Rights,
    mutations: &[kvrpcpb::Mutation],
    primary: &Bytes,
    secondaries: &[Bytes],
) -> Result<(), Need> {
    rights.check_keys(Write, Txn, mutations.iter().map(|mutation| &mutation.key))?;
    match mutant!("secondaries-unauthorized") {
        true => Ok(()),
        false => rights.check_keys(Write, Txn, secondaries.iter().chain([primary])),
    }
}

/// The intervals of a batch scan. As in TiKV, one without an end ends where the next one starts, if that is further on.
pub(crate) fn batch_scan_spans(request: &RawBatchScanRequest) -> impl Iterator<Item = KeyRange> {
    let onwards = if request.reverse { Ordering::Less } else { Ordering::Greater };
    (0..request.ranges.len()).map(move |index| {
        let range = &request.ranges[index];
        let next = request.ranges.get(index + 1).filter(|next| {
            range.end_key.is_empty() && next.start_key.cmp(&range.start_key) == onwards
        });
        let end = next.map_or(&range.end_key, |next| &next.start_key);
        scanned(range.start_key.clone(), end.clone(), request.reverse)
    })
}

macro_rules! needs {
    ($($request:ident => |$it:pat_param, $rights:ident $(, $now_ms:ident)?| $check:expr;)*) => {$(
        impl Needs for $request {
            fn needs(&self, $rights: &Rights, _now_ms: u64) -> Result<(), Need> {
                let $it = self;
                $(let $now_ms = _now_ms;)?
                $check
            }
        }
    )*};
}

needs! {
    GetRequest => |it, rights| rights.check_keys(Read, Txn, [&it.key]);
    BatchGetRequest => |it, rights| {
        rights.check_keys(Read, Txn, it.keys.iter().chain(checked_keys(it)))?;
        readable(rights, carried_spans(it))
    };
    ScanRequest => |it, rights| {
        span(rights, Read, Txn, &scanned(it.start_key.clone(), it.end_key.clone(), it.reverse))
    };
    ScanLockRequest => |it, rights| rights.check_span(Read, Txn, &it.start_key, &it.end_key);
    RefreshRequest => |it, rights| {
        it.spans.iter().try_for_each(|read| rights.check_span(Read, Txn, &read.start, &read.end))
    };
    TracesRequest => |it, rights| {
        let stored = KeyRange::new(it.start.clone(), it.end.clone());
        let covers = |granted: &KeyRange| KeySpan::of(granted).encoded().covers(&stored);
        rights.intervals(Read, Txn).iter().any(covers).then_some(()).ok_or(Need::Keys(Read, Txn))
    };

    // A reader must be able to get past locks. The lock rule limits what these three change.
    CheckTxnStatusRequest => |it, rights| rights.check_keys(Read, Txn, [&it.primary_key]);
    CleanupRequest => |it, rights| rights.check_keys(Read, Txn, [&it.key]);
    ResolveLockRequest => |it, rights| rights.check_keys(Read, Txn, &it.keys);

    PrewriteRequest => |it, rights, now_ms| {
        new_locks(rights, &it.mutations, &it.primary_lock, &it.secondaries)
            .and(readable(rights, read_spans(it).iter()))
            .and(lock_age(rights, it.start_version, now_ms))
    };
    PessimisticLockRequest => |it, rights, now_ms| {
        new_locks(rights, &it.mutations, &it.primary_lock, &[])
            .and(lock_age(rights, it.start_version, now_ms))
    };
    TxnHeartBeatRequest => |it, rights, now_ms| {
        rights.check_keys(Write, Txn, [&it.primary_lock])
            .and(lock_age(rights, it.start_version, now_ms))
    };
    CommitRequest => |it, rights| rights.check_keys(Write, Txn, &it.keys);
    BatchRollbackRequest => |it, rights| rights.check_keys(Write, Txn, &it.keys);
    PessimisticRollbackRequest => |it, rights| rights.check_keys(Write, Txn, &it.keys);
    CheckSecondaryLocksRequest => |it, rights| rights.check_keys(Write, Txn, &it.keys);

    RawGetRequest => |it, rights| rights.check_keys(Read, Raw, [&it.key]);
    RawGetKeyTtlRequest => |it, rights| rights.check_keys(Read, Raw, [&it.key]);
    RawBatchGetRequest => |it, rights| rights.check_keys(Read, Raw, &it.keys);
    RawScanRequest => |it, rights| {
        span(rights, Read, Raw, &scanned(it.start_key.clone(), it.end_key.clone(), it.reverse))
    };
    RawBatchScanRequest => |it, rights| {
        batch_scan_spans(it).try_for_each(|keys| span(rights, Read, Raw, &keys))
    };
    RawChecksumRequest => |it, rights| {
        it.ranges.iter().try_for_each(|it| rights.check_span(Read, Raw, &it.start_key, &it.end_key))
    };
    RawPutRequest => |it, rights| rights.check_keys(Write, Raw, [&it.key]);
    RawDeleteRequest => |it, rights| rights.check_keys(Write, Raw, [&it.key]);
    RawCasRequest => |it, rights| rights.check_keys(Write, Raw, [&it.key]);
    RawBatchDeleteRequest => |it, rights| rights.check_keys(Write, Raw, &it.keys);
    RawBatchPutRequest => |it, rights| {
        rights.check_keys(Write, Raw, it.pairs.iter().map(|pair| &pair.key))
    };
}

macro_rules! range_deletes {
    ($($request:ident: $space:ident),*) => {$(
        impl Needs for $request {
            fn needs(&self, rights: &Rights, _: u64) -> Result<(), Need> {
                rights.check_span(Write, $space, &self.start_key, &self.end_key)
            }

            fn audited(&self) -> Option<String> {
                Some(KeyRange::new(self.start_key.clone(), self.end_key.clone()).to_string())
            }
        }
    )*};
}

range_deletes!(RawDeleteRangeRequest: Raw, DeleteRangeRequest: Txn, UnsafeDestroyRangeRequest: Txn);

impl Needs for SplitRegionRequest {
    fn needs(&self, rights: &Rights, _: u64) -> Result<(), Need> {
        rights.check_cluster(Right::Operate)
    }

    fn audited(&self) -> Option<String> {
        let first = self.split_keys.first().unwrap_or(&self.split_key);
        Some(format!("{} keys, the first {}", self.split_keys.len().max(1), Shown(first)))
    }
}
