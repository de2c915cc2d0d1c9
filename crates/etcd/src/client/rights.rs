//! The rights that each request needs. In a grant, a key is written as its namespace's name, `/`, and the key.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cribwork_auth::audit::Outcome;
use cribwork_auth::{Access, Caller, Denied, Need, Right, Rights, Space, Tenant, Work};
use cribwork_namespace::limits::LABEL_BYTES_MAX;
use cribwork_namespace::{Answer, Failure, FailureKind, Request, interval, visit_keys};
use cribwork_proto::cribwork::namespaces::ImportRequest;
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_types::KeyRange;
use cribwork_types::namespace::Name;
use prost::Message;

use crate::route::Operation;

/// This many bytes of a request or an answer count as one more request against the user's rate.
const BYTES_PER_REQUEST: f64 = cribwork_multiraft::REQUEST_BYTES as f64;

/// The name in the audit log of the call that reads and resets a namespace's users.
pub(super) const USERS_CALL: &str = "/cribwork.namespaces.Namespaces/Users";

pub(super) fn denied(denied: Denied) -> Failure {
    Failure::new(FailureKind::PermissionDenied, format!("{denied}: {}", denied.hint()))
}

/// `keys` as a grant writes them.
fn qualified(name: &Name, keys: &KeyRange) -> KeyRange {
    let of = |separator: u8, key: &[u8]| [name.as_str().as_bytes(), &[separator], key].concat();
    let end = if keys.end.is_empty() { of(b'/' + 1, b"") } else { of(b'/', &keys.end) };
    KeyRange::new(of(b'/', &keys.start), end)
}

pub(super) fn on_keys(
    rights: &Rights,
    name: &Name,
    access: Access,
    keys: &KeyRange,
) -> Result<(), Need> {
    let KeyRange { start, end } = qualified(name, keys);
    rights.check_span(access, Space::Etcd, &start, &end)
}

/// The keys of the namespace that are granted.
fn granted(rights: &Rights, name: &Name, access: Access) -> Vec<KeyRange> {
    let whole = qualified(name, &KeyRange::all());
    let inside = rights.intervals(access, Space::Etcd).iter().filter(|it| it.overlaps(&whole));
    let plain = |KeyRange { start, end }: KeyRange| {
        let end = if end == whole.end { Bytes::new() } else { end.slice(whole.start.len()..) };
        KeyRange { start: start.slice(whole.start.len()..), end }
    };
    inside.map(|it| plain(it.intersection(&whole))).collect()
}

pub(super) fn needs(rights: &Rights, name: &Name, request: &Request) -> Result<(), Need> {
    let mut named = |key: &Bytes, range_end: &Bytes, is_written: bool| {
        let access = if is_written { Access::Write } else { Access::Read };
        on_keys(rights, name, access, &interval(key, range_end))
    };
    let on_all = |access| on_keys(rights, name, access, &KeyRange::all());
    let on_some = |access| match granted(rights, name, access).is_empty() {
        true => Err(Need::Keys(access, Space::Etcd)),
        false => Ok(()),
    };
    match request {
        Request::Range(range) => named(&range.key, &range.range_end, false),
        Request::Put(put) => named(&put.key, &Bytes::new(), true),
        Request::Delete(delete) => named(&delete.key, &delete.range_end, true),
        Request::Txn(txn) => visit_keys(txn, &mut named),
        Request::Compact(_) | Request::Alarm(_) => {
            rights.check_cluster(Right::Operate).or_else(|_| on_all(Access::Write))
        }
        Request::Grant(_) | Request::Revoke(_) | Request::KeepAlive(_) => on_some(Access::Write),
        Request::TimeToLive(_) | Request::Leases(_) => on_some(Access::Read),
        Request::Export(_) | Request::Hold(_) => on_all(Access::Read),
        // Users would let others in.
        Request::Import(ImportRequest { step: Some(Step::Accounts(it)), .. })
            if it.users.len() + it.roles.len() > 0 =>
        {
            on_all(Access::Write).and_then(|()| rights.check_cluster(Right::Admin))
        }
        Request::ReadAccounts(_) | Request::WriteAccounts(_) => Err(Need::Node),
        Request::Import(_) => on_all(Access::Write),
        Request::MoveLeader(_) => rights.check_cluster(Right::Operate),
        // A defragmentation removes only what is compacted.
        Request::Status(_) | Request::Defragment(_) => Ok(()),
        Request::Fetch(_) | Request::Erase(_) | Request::ReadLog(_) => Err(Need::Node),
    }
}

/// The request's name in the audit log.
pub(super) fn call_name(request: &Request) -> &'static str {
    match request {
        Request::Range(_) => "/etcdserverpb.KV/Range",
        Request::Put(_) => "/etcdserverpb.KV/Put",
        Request::Delete(_) => "/etcdserverpb.KV/DeleteRange",
        Request::Txn(_) => "/etcdserverpb.KV/Txn",
        Request::Compact(_) => "/etcdserverpb.KV/Compact",
        Request::Grant(_) => "/etcdserverpb.Lease/LeaseGrant",
        Request::Revoke(_) => "/etcdserverpb.Lease/LeaseRevoke",
        Request::KeepAlive(_) => "/etcdserverpb.Lease/LeaseKeepAlive",
        Request::TimeToLive(_) => "/etcdserverpb.Lease/LeaseTimeToLive",
        Request::Leases(_) => "/etcdserverpb.Lease/LeaseLeases",
        Request::Alarm(_) => "/etcdserverpb.Maintenance/Alarm",
        Request::Defragment(_) => "/etcdserverpb.Maintenance/Defragment",
        Request::MoveLeader(_) => "/etcdserverpb.Maintenance/MoveLeader",
        Request::Export(_) => "/cribwork.namespaces.Namespaces/Export",
        Request::ReadAccounts(_) | Request::WriteAccounts(_) => USERS_CALL,
        Request::Hold(_) => "/cribwork.namespaces.Namespaces/Hold",
        Request::Import(_) => "/cribwork.namespaces.Namespaces/Import",
        Request::Status(_) | Request::Fetch(_) | Request::Erase(_) | Request::ReadLog(_) => {
            "/cribwork.relay.Relay/Ask"
        }
    }
}

/// Records range deletes, compactions and the clearing of a namespace. They run even if that fails, because they may be
/// what frees a full disk.
pub(super) fn audit(caller: &Caller, name: &Name, request: &Request) {
    let record = |target: String| {
        _ = caller.audit(call_name(request), &target, Outcome::Deleting);
    };
    let mut named = |key: &Bytes, range_end: &Bytes, is_written: bool| {
        if is_written && !range_end.is_empty() {
            record(format!("namespace {name}, {}", interval(key, range_end)));
        }
        Ok::<(), Infallible>(())
    };
    match request {
        Request::Delete(delete) => _ = named(&delete.key, &delete.range_end, true),
        Request::Txn(txn) => _ = visit_keys(txn, &mut named),
        Request::Import(ImportRequest { id, step: Some(Step::Accounts(_)), .. }) => {
            record(format!("namespace {name}, all users, for {id:.LABEL_BYTES_MAX$}"));
        }
        Request::Alarm(it) => {
            let (action, kind) = (it.action().as_str_name(), it.alarm().as_str_name());
            let target = format!("namespace {name}, {action} {kind}");
            _ = caller.audit(call_name(request), &target, Outcome::Allowed);
        }
        Request::Compact(revision) => record(format!("namespace {name}, revision {revision}")),
        Request::Import(ImportRequest { id, step: Some(Step::Clear(clear)), .. })
            if !clear.check_only =>
        {
            record(format!("namespace {name}, all keys, for {id:.LABEL_BYTES_MAX$}"));
        }
        _ => {}
    }
}

/// Checks the request's rights and the user's rate. The keys of a lease are checked where it is evaluated.
pub(super) fn admit(
    tenant: &Tenant,
    operation: &mut Operation,
    now: Duration,
) -> Result<(), Failure> {
    let Operation { name, request, lease_keys, .. } = operation;
    tenant.check(call_name(request), |rights| needs(rights, name, request)).map_err(denied)?;
    // A user's writes must not make its own leases expire.
    let work = if matches!(request, Request::KeepAlive(_)) { Work::Ending } else { Work::Ordinary };
    let within_rate = tenant.check_rate(work, now);
    within_rate.map_err(|over| Failure::new(FailureKind::TooManyRequests, over.to_string()))?;
    tenant.charge(work, now, 1.0 + request.encoded_len() as f64 / BYTES_PER_REQUEST);
    audit(tenant.caller(), name, request);
    let access = match request {
        Request::Put(put) if put.lease != 0 => Access::Write,
        Request::Txn(_) | Request::Revoke(_) => Access::Write,
        Request::TimeToLive(_) => Access::Read,
        _ => return Ok(()),
    };
    let allowed = tenant.restriction().map(|rights| granted(rights, name, access));
    *lease_keys = allowed.filter(|allowed| *allowed != [KeyRange::all()]);
    Ok(())
}

pub(super) fn charge_answer(tenant: &Tenant, answer: &Answer, now: Duration) {
    if tenant.restriction().is_some() {
        tenant.charge(Work::Ordinary, now, answer.encoded_len() as f64 / BYTES_PER_REQUEST);
    }
}
