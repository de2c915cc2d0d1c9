//! Evaluating one request on a [`Draft`].

use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::etcd::cribwork::relay::{HeadStatus, Revoke};
use cribwork_proto::etcd::etcdserverpb::AlarmType;
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;

use crate::draft::{Draft, Inputs, Stop};
use crate::txn::any_operation;
use crate::{Answer, Failure, FailureKind, Reply, Request};

const DISARM: &str = "a client has raised an alarm: end it with `etcdctl alarm disarm`";

/// True if the request may write, so that the sequencer must order it.
pub fn writes(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => any_operation(txn, |op| !matches!(op, Op::RequestRange(_))),
        Request::Put(_) | Request::Delete(_) | Request::Compact(_) => true,
        Request::Grant(_) | Request::Revoke(_) | Request::KeepAlive(_) => true,
        Request::WriteAccounts(_) => true,
        Request::Hold(_) | Request::Import(_) | Request::Alarm(_) | Request::Defragment(_) => true,
        _ => false,
    }
}

/// True if the request may add data.
pub fn grows(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => any_operation(txn, |op| matches!(op, Op::RequestPut(_))),
        Request::Import(import) => matches!(import.step, Some(Step::Load(_))),
        request => matches!(request, Request::Put(_) | Request::Grant(_)),
    }
}

/// True if the request accepts stale data. Unlike in etcd, a transaction without any operation does not.
pub fn is_serializable(request: &Request) -> bool {
    match request {
        Request::Range(range) => range.serializable,
        Request::Txn(txn) => {
            any_operation(txn, |_| true)
                && !any_operation(txn, |op| !matches!(op, Op::RequestRange(it) if it.serializable))
        }
        _ => false,
    }
}

/// True for the requests that the alarm `CORRUPT` refuses.
fn changes_data(request: &Request) -> bool {
    match request {
        Request::Txn(_) => writes(request),
        Request::Put(_) | Request::Delete(_) | Request::Compact(_) => true,
        request => matches!(request, Request::Grant(_) | Request::Revoke(_)),
    }
}

impl Draft {
    /// Evaluates a request that [`validate`](crate::validate) has passed. The answer has no term.
    ///
    /// # Errors
    /// A [`Stop`], after which the draft is as before.
    pub fn evaluate(&mut self, request: &Request, inputs: &Inputs) -> Result<Answer, Stop> {
        if self.has_alarm(AlarmType::Corrupt) && changes_data(request) {
            return Err(Failure::new(FailureKind::Corrupt, DISARM).into());
        }
        self.admit(request)?;
        let mut reply = self.atomically(|draft| draft.reply_to(request, inputs))?;
        if matches!(request, Request::Status(_) | Request::Hold(_) | Request::Import(_)) {
            let (state, is_full) = (Some(self.state.clone()), self.is_full());
            reply = Some(Reply::Status(HeadStatus { state, is_full, ..HeadStatus::default() }));
        }
        let missing = std::mem::take(&mut self.reply.missing);
        Ok(Answer { revision: self.state.revision, term: 0, missing, reply })
    }

    /// Revokes a lease whose time is over. No alarm prevents that.
    ///
    /// # Errors
    /// As [`Draft::evaluate`].
    #[doc(hidden)]
    pub fn expire(&mut self, id: i64) -> Result<(), Stop> {
        self.admit(&Request::Revoke(Revoke { id }))?;
        self.atomically(|draft| draft.revoke(id, &Inputs::default()))
    }

    fn admit(&self, request: &Request) -> Result<(), Failure> {
        self.check_recovered(request)?;
        let is_client =
            !matches!(request, Request::Status(_) | Request::ReadAccounts(_) | Request::Import(_));
        if is_client && !self.state.importing.is_empty() {
            let why = format!("namespace {} is being restored or imported", self.name);
            return Err(Failure::new(FailureKind::Unavailable, why));
        }
        // An import goes on, because no client can disarm the alarm of a closed namespace.
        if is_client && self.has_alarm(AlarmType::Nospace) && grows(request) {
            return Err(Failure::new(FailureKind::NoSpace, DISARM));
        }
        if self.is_full() && grows(request) && !self.unblocks_purge(request) {
            let hint = match self.conditions.is_disk_full {
                true => "the disks are full: add space, or delete keys and compact",
                false => "the index has reached etcd_index_max: raise it, or compact",
            };
            return Err(Failure::new(FailureKind::NoSpace, hint));
        }
        Ok(())
    }

    /// True for the one empty put that a full disk accepts after a compaction at the newest revision. The purge needs a
    /// later revision to remove what ended at that one, and there may be no key left to delete.
    fn unblocks_purge(&self, request: &Request) -> bool {
        self.conditions.is_disk_full
            && self.state.compacted == self.state.revision
            && self.state.ended_bytes > 0
            && matches!(request, Request::Put(put) if put.value.is_empty() && !put.ignore_value)
    }

    fn reply_to(&mut self, request: &Request, inputs: &Inputs) -> Result<Option<Reply>, Stop> {
        Ok(Some(match request {
            Request::Range(range) => Reply::Range(self.range(range, inputs.count, inputs)?),
            Request::Put(put) => {
                self.check_put(put, inputs)?;
                Reply::Put(self.put(put, inputs)?)
            }
            Request::Delete(delete) => Reply::Delete(self.delete(delete)?),
            Request::Txn(txn) => Reply::Txn(self.txn(txn, inputs)?),
            Request::Grant(grant) => Reply::Ttl(self.grant(grant.id, grant.ttl)?),
            Request::KeepAlive(id) => {
                self.check_lease_keys(*id, inputs)?;
                Reply::Ttl(self.keep_alive(*id)?)
            }
            Request::TimeToLive(lease) => Reply::TimeToLive(self.time_to_live(lease, inputs)?),
            Request::Leases(first) => Reply::Leases(self.list_leases(*first)?),
            Request::Export(export) => Reply::Export(self.export(export)?),
            Request::ReadAccounts(_) => Reply::Accounts(self.accounts()?),
            Request::WriteAccounts(next) => return self.write_accounts(next).map(|()| None),
            Request::Compact(revision) => return self.compact(*revision).map(|()| None),
            Request::Revoke(revoke) => return self.revoke(revoke.id, inputs).map(|()| None),
            Request::Hold(hold) => return self.hold(hold).map(|()| None),
            Request::Import(import) => return self.import(import).map(|()| None),
            Request::Alarm(alarm) => return self.set_alarm(alarm).map(|()| None),
            Request::Defragment(_) => {
                self.defragment();
                return Ok(None);
            }
            Request::Status(_) => return Ok(None),
            Request::MoveLeader(_)
            | Request::Fetch(_)
            | Request::Erase(_)
            | Request::ReadLog(_) => {
                return Err(Failure::new(FailureKind::Invalid, "the call is not about keys").into());
            }
        }))
    }
}
