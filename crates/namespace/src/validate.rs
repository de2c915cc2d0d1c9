//! The checks of a request that need no data. They fail in the same order as etcd's.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use cribwork_types::limits::VALUE_BYTES_MAX;

use crate::evaluate::writes;
use crate::interval::successor;
use crate::limits::{
    KEY_BYTES_MAX, NESTING_MAX, OPERATIONS_IN_ALL_MAX, OPERATIONS_MAX, REQUEST_BYTES_MAX, TTL_MAX,
};
use crate::{Failure, FailureKind, Request};

fn require(holds: bool, otherwise: FailureKind) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

/// The limits of requests that a node's settings choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// In place of [`OPERATIONS_MAX`].
    pub operations: usize,
    /// In place of [`REQUEST_BYTES_MAX`].
    pub bytes: usize,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self { operations: OPERATIONS_MAX, bytes: REQUEST_BYTES_MAX }
    }
}

/// Checks a client's request against the default limits.
///
/// # Errors
/// The error that etcd returns for it.
pub fn validate(request: &Request) -> Result<(), Failure> {
    RequestLimits::default().validate(request)
}

impl RequestLimits {
    /// The highest settings. The size is the highest that etcd recommends.
    pub const HIGHEST: Self = Self { operations: 32 * 1024, bytes: 10 << 20 };

    /// Maximum size of any message from a client. It has the same margin as in etcd.
    pub fn message_bytes(&self) -> usize {
        self.bytes + (512 << 10)
    }

    /// Checks a client's request.
    ///
    /// # Errors
    /// The error that etcd returns for it.
    pub fn validate(&self, request: &Request) -> Result<(), Failure> {
        match request {
            Request::Range(range) => return check_range(range),
            Request::Put(put) => check_put(put)?,
            Request::Delete(delete) => require(!delete.key.is_empty(), FailureKind::EmptyKey)?,
            Request::Txn(txn) => {
                check_txn(txn, self, self.operations, 1, &mut 0)?;
                written_keys(&txn.success)?;
                written_keys(&txn.failure)?;
            }
            Request::Grant(grant) => {
                return require(grant.ttl <= TTL_MAX, FailureKind::TtlTooLarge);
            }
            _ => return Ok(()),
        }
        let max = self.bytes;
        if request.encoded_len() > max && writes(request) {
            let hint = format!(
                "a request that may write has at most {max} bytes: see --etcd-max-request-bytes"
            );
            return Err(Failure::new(FailureKind::RequestTooLarge, hint));
        }
        Ok(())
    }
}

fn check_range(range: &RangeRequest) -> Result<(), Failure> {
    require(!range.key.is_empty(), FailureKind::EmptyKey)?;
    let is_known = SortOrder::try_from(range.sort_order).is_ok()
        && SortTarget::try_from(range.sort_target).is_ok();
    require(is_known, FailureKind::InvalidSort)
}

/// Checks a pair that is to be stored.
pub(crate) fn check_pair(key: &[u8], value: &[u8]) -> Result<(), Failure> {
    if value.len() > VALUE_BYTES_MAX {
        let hint = format!("a value has at most {VALUE_BYTES_MAX} bytes");
        return Err(Failure::new(FailureKind::RequestTooLarge, hint));
    }
    if key.len() > KEY_BYTES_MAX {
        let hint = format!("a key has at most {KEY_BYTES_MAX} bytes");
        return Err(Failure::new(FailureKind::RequestTooLarge, hint));
    }
    require(!key.is_empty(), FailureKind::EmptyKey)
}

fn check_put(put: &PutRequest) -> Result<(), Failure> {
    check_pair(&put.key, &put.value)?;
    require(!put.ignore_value || put.value.is_empty(), FailureKind::ValueProvided)?;
    require(!put.ignore_lease || put.lease == 0, FailureKind::LeaseProvided)
}

fn check_txn(
    txn: &TxnRequest,
    limits: &RequestLimits,
    allowed: usize,
    depth: usize,
    in_all: &mut usize,
) -> Result<(), Failure> {
    let lengths = [txn.compare.len(), txn.success.len(), txn.failure.len()];
    let longest = lengths.into_iter().max().unwrap_or(0);
    *in_all += lengths.iter().sum::<usize>();
    let (max, in_all_max) = (limits.operations, OPERATIONS_IN_ALL_MAX.max(3 * limits.operations));
    if longest > allowed || depth > NESTING_MAX || *in_all > in_all_max {
        let hint = format!(
            "a transaction has at most {max} operations in a branch (--etcd-max-txn-ops), \
             {in_all_max} in all, and {NESTING_MAX} levels"
        );
        return Err(Failure::new(FailureKind::TooManyOperations, hint));
    }
    require(txn.compare.iter().all(|it| !it.key.is_empty()), FailureKind::EmptyKey)?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
        Some(Op::RequestRange(range)) => check_range(range),
        Some(Op::RequestPut(put)) => check_put(put),
        Some(Op::RequestDeleteRange(it)) => require(!it.key.is_empty(), FailureKind::EmptyKey),
        Some(Op::RequestTxn(inner)) => {
            check_txn(inner, limits, allowed - longest, depth + 1, in_all)
        }
        None => Err(FailureKind::KeyNotFound.into()),
    })
}

/// What the operations of one branch may write.
#[derive(Default)]
struct Written<'r> {
    puts: BTreeSet<&'r Bytes>,
    /// The starts and ends of disjoint intervals.
    deletes: BTreeMap<Bytes, Bytes>,
}

impl<'r> Written<'r> {
    fn put(&mut self, key: &'r Bytes) -> Result<(), Failure> {
        let before = self.deletes.range::<Bytes, _>(..=key).next_back();
        let is_new = self.puts.insert(key) && before.is_none_or(|(_, end)| end <= key);
        require(is_new, FailureKind::DuplicateKey)
    }

    fn delete(&mut self, mut start: Bytes, mut end: Bytes) {
        if start >= end {
            return;
        }
        while let Some((from, to)) = self.deletes.range::<Bytes, _>(..=&end).next_back()
            && *to >= start
        {
            let (from, to) = (from.clone(), to.clone());
            self.deletes.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.deletes.insert(start, end);
    }
}

/// Refuses a branch that writes a key twice. Like etcd, it lets two cases pass: a deletion without an upper bound, and a
/// nested deletion after a nested put.
fn written_keys(branch: &[RequestOp]) -> Result<Written<'_>, Failure> {
    let ops = || branch.iter().filter_map(|op| op.request.as_ref());
    let mut written = Written::default();
    for op in ops() {
        if let Op::RequestDeleteRange(it) = op {
            let end =
                if it.range_end.is_empty() { successor(&it.key) } else { it.range_end.clone() };
            written.delete(it.key.clone(), end);
        }
    }
    for op in ops() {
        if let Op::RequestTxn(inner) = op {
            let (one, other) = (written_keys(&inner.success)?, written_keys(&inner.failure)?);
            one.puts.union(&other.puts).try_for_each(|key| written.put(key))?;
            for (start, end) in one.deletes.into_iter().chain(other.deletes) {
                written.delete(start, end);
            }
        }
    }
    for op in ops() {
        if let Op::RequestPut(put) = op {
            written.put(&put.key)?;
        }
    }
    Ok(written)
}
