//! Keyspaces in messages: which keys a request sees, and where requests and errors have keys. Clients add and remove
//! prefixes there, and stores check them.

use cribwork_types::keyspace::{DEFAULT_NAME, KeyspaceId, Mode};
use cribwork_types::{SpanSet, Timestamp};
use prost::bytes::Bytes;

pub use crate::cribwork::feed::Scope;
use crate::cribwork::keyspaces::Keyspace;
use crate::cribwork::txn::{RefreshRequest, TracesRequest};
use crate::keyspacepb::{KeyspaceMeta, KeyspaceState};
use crate::kvrpcpb::*;

/// `Context.keyspace_id` of a V1 request in [`Scope::All`]. It is no valid id, and older nodes ignore it.
pub const ALL_KEYSPACES: u32 = u32::MAX - 1;

/// Which keys a request with this context sees.
pub fn scope_of(context: Option<&Context>) -> Scope {
    match context {
        Some(context) if context.api_version == ApiVersion::V2 as i32 => Scope::Keyspace,
        Some(context) if context.keyspace_id == ALL_KEYSPACES => Scope::All,
        _ => Scope::V1,
    }
}

/// Makes a request see the keys of `scope`.
pub fn set_scope(context: &mut Context, scope: Scope) {
    (context.api_version, context.keyspace_id) = match scope {
        Scope::V1 => (ApiVersion::V1.into(), 0),
        Scope::Keyspace => (ApiVersion::V2.into(), 0),
        Scope::All => (ApiVersion::V1.into(), ALL_KEYSPACES),
    };
}

/// The plain keys that `keyspaces` reserve.
pub fn reserved(keyspaces: &[Keyspace]) -> SpanSet {
    keyspaces.iter().flat_map(|it| KeyspaceId(it.id).spans()).collect()
}

/// The keyspaces as users see them: without the deleted ones, and with `DEFAULT` before its first use.
pub fn existing(mut keyspaces: Vec<Keyspace>) -> Vec<Keyspace> {
    keyspaces.retain(|it| it.state() != KeyspaceState::Tombstone);
    if keyspaces.first().is_none_or(|first| first.id != KeyspaceId::DEFAULT.0) {
        keyspaces.insert(0, Keyspace { name: DEFAULT_NAME.to_owned(), ..Keyspace::default() });
    }
    keyspaces
}

/// A state in messages and listings.
pub const fn state_name(state: KeyspaceState) -> &'static str {
    match state {
        KeyspaceState::Enabled => "enabled",
        KeyspaceState::Disabled => "disabled",
        KeyspaceState::Archived => "archived",
        KeyspaceState::Tombstone => "deleted",
    }
}

/// A keyspace as PD describes it.
pub fn meta(keyspace: Keyspace) -> KeyspaceMeta {
    let seconds = |ts| (Timestamp(ts).physical_ms() / 1000) as i64;
    let Keyspace { id, name, state, created_at, changed_at, .. } = keyspace;
    let (created_at, state_changed_at) = (seconds(created_at), seconds(changed_at));
    KeyspaceMeta { id, name, state, created_at, state_changed_at }
}

/// A place where a request names keys.
pub enum Field<'r> {
    /// One plain key.
    Key(&'r mut Bytes),
    /// The lower and the upper bound of plain keys.
    Span(&'r mut Bytes, &'r mut Bytes),
    /// The same for encoded keys, which a timestamp may follow.
    Rows(&'r mut Bytes, &'r mut Bytes),
}

/// A request to a store.
pub trait Keyed {
    /// Its API; `None` if it serves both.
    const MODE: Option<Mode>;

    /// Calls `visit` with each of its keys and spans.
    fn visit_keys(&mut self, visit: &mut impl FnMut(Field<'_>));

    /// Its context, which is added if it has none.
    fn context_or_default(&mut self) -> &mut Context;
}

fn keys<'r>(keys: impl IntoIterator<Item = &'r mut Bytes>) -> impl Iterator<Item = Field<'r>> {
    keys.into_iter().map(Field::Key)
}

/// A reverse scan names its upper bound first.
fn scan<'r>(start: &'r mut Bytes, end: &'r mut Bytes, reverse: bool) -> Field<'r> {
    if reverse { Field::Span(end, start) } else { Field::Span(start, end) }
}

fn scans(ranges: &mut [KeyRange], reverse: bool) -> impl Iterator<Item = Field<'_>> {
    ranges.iter_mut().map(move |it| scan(&mut it.start_key, &mut it.end_key, reverse))
}

macro_rules! keyed {
    ($mode:expr; $($($request:ident)+ => |$it:ident| $fields:expr;)*) => {$($(
        impl Keyed for $request {
            const MODE: Option<Mode> = $mode;

            fn visit_keys(&mut self, visit: &mut impl FnMut(Field<'_>)) {
                let $it = self;
                for field in $fields {
                    visit(field);
                }
            }

            fn context_or_default(&mut self) -> &mut Context {
                self.context.get_or_insert_default()
            }
        }
    )+)*};
}

keyed! {
    Some(Mode::Txn);
    GetRequest CleanupRequest => |it| keys([&mut it.key]);
    BatchGetRequest => |it| {
        let checked = it.check.iter_mut().flat_map(|check| {
            keys(&mut check.keys).chain(scans(&mut check.spans, false))
        });
        let reserved = it.reservation.iter_mut().flat_map(|it| scans(&mut it.spans, false));
        keys(&mut it.keys).chain(checked).chain(reserved)
    };
    CommitRequest BatchRollbackRequest PessimisticRollbackRequest
        CheckSecondaryLocksRequest ResolveLockRequest => |it| keys(&mut it.keys);
    CheckTxnStatusRequest => |it| keys([&mut it.primary_key]);
    TxnHeartBeatRequest => |it| keys([&mut it.primary_lock]);
    ScanRequest => |it| [scan(&mut it.start_key, &mut it.end_key, it.reverse)];
    ScanLockRequest DeleteRangeRequest UnsafeDestroyRangeRequest
        => |it| [Field::Span(&mut it.start_key, &mut it.end_key)];
    PessimisticLockRequest => |it| {
        keys(it.mutations.iter_mut().map(|it| &mut it.key).chain([&mut it.primary_lock]))
    };
    PrewriteRequest => |it| {
        let own = it.mutations.iter_mut().map(|it| &mut it.key);
        let steps = it.one_shot.iter_mut().flat_map(|part| {
            keys(part.steps.iter_mut().map(|it| &mut it.key)).chain(scans(&mut part.reads, false))
        });
        let named = keys([&mut it.primary_lock].into_iter().chain(&mut it.secondaries));
        let reads = it.reads.iter_mut().flat_map(|reads| scans(&mut reads.spans, false));
        keys(own).chain(steps).chain(named).chain(reads)
    };
    RefreshRequest => |it| it.spans.iter_mut().map(|it| Field::Span(&mut it.start, &mut it.end));
    TracesRequest => |it| [Field::Rows(&mut it.start, &mut it.end)];
}

keyed! {
    Some(Mode::Raw);
    RawGetRequest RawGetKeyTtlRequest RawPutRequest RawDeleteRequest RawCasRequest
        => |it| keys([&mut it.key]);
    RawBatchGetRequest RawBatchDeleteRequest => |it| keys(&mut it.keys);
    RawBatchPutRequest => |it| keys(it.pairs.iter_mut().map(|pair| &mut pair.key));
    RawScanRequest => |it| [scan(&mut it.start_key, &mut it.end_key, it.reverse)];
    RawDeleteRangeRequest => |it| [Field::Span(&mut it.start_key, &mut it.end_key)];
    RawBatchScanRequest => |it| scans(&mut it.ranges, it.reverse);
    RawChecksumRequest => |it| scans(&mut it.ranges, false);
}

keyed! {
    None;
    SplitRegionRequest => |it| {
        let single = it.split_keys.is_empty().then_some(&mut it.split_key);
        keys(it.split_keys.iter_mut().chain(single))
    };
}

/// The keys that a lock names.
pub fn lock_keys(lock: &mut LockInfo) -> impl Iterator<Item = &mut Bytes> {
    [&mut lock.key, &mut lock.primary_lock].into_iter().chain(&mut lock.secondaries)
}

/// The keys that an error names.
pub fn error_keys(error: &mut KeyError) -> Vec<&mut Bytes> {
    let mismatched = error.primary_mismatch.as_mut().and_then(|it| it.lock_info.as_mut());
    let mut keys: Vec<&mut Bytes> =
        error.locked.iter_mut().chain(mismatched).flat_map(lock_keys).collect();
    keys.extend(error.conflict.iter_mut().flat_map(|it| [&mut it.key, &mut it.primary]));
    keys.extend(error.already_exist.as_mut().map(|it| &mut it.key));
    keys.extend(error.commit_ts_expired.as_mut().map(|it| &mut it.key));
    keys.extend(error.txn_not_found.as_mut().map(|it| &mut it.primary_key));
    keys.extend(error.assertion_failed.as_mut().map(|it| &mut it.key));
    keys.extend(error.txn_lock_not_found.as_mut().map(|it| &mut it.key));
    if let Some(deadlock) = &mut error.deadlock {
        keys.extend([&mut deadlock.lock_key, &mut deadlock.deadlock_key]);
        keys.extend(deadlock.wait_chain.iter_mut().map(|wait| &mut wait.key));
    }
    keys
}
