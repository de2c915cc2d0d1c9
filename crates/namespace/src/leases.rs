//! The rows of leases. Their deadlines are in the leader's memory, which follows the [`LeaseEvent`]s.

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::{self, LeasesResponse};
use cribwork_proto::etcd::cribwork::rows::Lease;
use cribwork_proto::etcd::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use cribwork_types::KeyRange;
use prost::Message;

use crate::draft::{Draft, Inputs, LeaseEvent, Stop, encoded};
use crate::keys::{self, Kind};
use crate::limits::{DELETION_BYTES_MAX, LEASES_MAX, PAIR_OVERHEAD_BYTES, TTL_MIN, page_bytes};
use crate::{Failure, FailureKind};

/// The row of a lease that has ended, but still has keys. It has no time to live, so any leader expires it at once.
const DRAINING: Lease = Lease { ttl: 0, left_ms: 0 };

/// The first id of the page that `token` stands for.
///
/// # Errors
/// If it is not from a page of leases.
pub fn next_page(token: &[u8]) -> Result<i64, Failure> {
    match token.try_into() {
        Ok(id) => Ok(i64::from_be_bytes(id)),
        Err(_) if token.is_empty() => Ok(0),
        Err(_) => Err(Failure::new(FailureKind::Invalid, "the page is not from a response")),
    }
}

impl Draft {
    /// The lease, unless it has ended.
    pub(crate) fn lease(&self, id: i64) -> Result<Option<Lease>, Failure> {
        Ok(self.lease_row(id)?.filter(|it| *it != DRAINING))
    }

    fn lease_row(&self, id: i64) -> Result<Option<Lease>, Failure> {
        self.get(&keys::lease(&self.name, id))
    }

    /// Passes the leases from `first` on, in unsigned order, to `visit` until it returns false.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn each_lease(
        &self,
        first: i64,
        mut visit: impl FnMut(i64, Lease) -> bool,
    ) -> Result<(), Stop> {
        let name = &self.name;
        let span = KeyRange { start: keys::lease(name, first), ..keys::table(name, Kind::Lease) };
        self.each_row(span, |row, value| {
            Ok(visit(keys::number(name, row)? as i64, Lease::decode(value)?))
        })
    }

    pub(crate) fn list_leases(&self, first: i64) -> Result<LeasesResponse, Stop> {
        let mut page = LeasesResponse::default();
        self.each_lease(first, |id, lease| {
            if page.leases.len() * PAIR_OVERHEAD_BYTES >= page_bytes() {
                page.next = Bytes::copy_from_slice(&id.to_be_bytes());
                return false;
            }
            if lease != DRAINING {
                page.leases.push(namespaces::Lease { id, ttl: lease.ttl });
            }
            true
        })?;
        Ok(page)
    }

    /// Returns the granted time to live.
    pub(crate) fn grant(&mut self, id: i64, ttl: i64) -> Result<i64, Failure> {
        if self.lease_row(id)?.is_some() {
            return Err(FailureKind::LeaseExists.into());
        }
        if self.state.leases >= LEASES_MAX {
            let why = format!("a namespace has at most {LEASES_MAX} leases: revoke or share some");
            return Err(Failure::new(FailureKind::OverLimit, why));
        }
        let ttl = ttl.max(TTL_MIN);
        self.state.leases += 1;
        self.write(keys::lease(&self.name, id), encoded(&Lease { ttl, left_ms: 0 }));
        self.lease_events.push(LeaseEvent::Renewed { id, ttl });
        Ok(ttl)
    }

    /// Clears the lease's checkpoint, and returns its time to live; 0 if there is no such lease.
    pub(crate) fn keep_alive(&mut self, id: i64) -> Result<i64, Failure> {
        let Some(Lease { ttl, left_ms }) = self.lease(id)? else { return Ok(0) };
        if left_ms != 0 {
            self.write(keys::lease(&self.name, id), encoded(&Lease { ttl, left_ms: 0 }));
        }
        self.lease_events.push(LeaseEvent::Renewed { id, ttl });
        Ok(ttl)
    }

    /// Records how long a lease has left, so that a new leader does not start it again.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn checkpoint(&mut self, id: i64, left_ms: u64) -> Result<(), Stop> {
        self.atomically(|draft| {
            if let Some(lease) = draft.lease(id)? {
                let lease = Lease { left_ms: left_ms.max(1), ..lease };
                draft.write(keys::lease(&draft.name, id), encoded(&lease));
            }
            Ok(())
        })
    }

    /// Deletes the lease and its keys, in key order. If they are too many for one revision, the lease is left draining.
    pub(crate) fn revoke(&mut self, id: i64, inputs: &Inputs) -> Result<(), Stop> {
        self.lease_row(id)?.ok_or(FailureKind::LeaseNotFound)?;
        self.check_lease_keys(id, inputs)?;
        let (mut found, mut bytes, mut has_more) = (Vec::new(), self.written_bytes, false);
        self.each_attached(id, |key| {
            has_more = bytes >= DELETION_BYTES_MAX;
            if !has_more {
                bytes += self.deletion_bytes(key);
                found.push(Bytes::copy_from_slice(key));
            }
            Ok(!has_more)
        })?;
        self.delete_attached(found)?;
        if has_more {
            self.write(keys::lease(&self.name, id), encoded(&DRAINING));
            self.lease_events.push(LeaseEvent::Draining(id));
            return Ok(());
        }
        self.state.leases -= 1;
        self.write(keys::lease(&self.name, id), None);
        self.lease_events.push(LeaseEvent::Ended(id));
        Ok(())
    }

    /// Passes the keys of a lease to `visit`, until it returns false.
    fn each_attached(
        &self,
        id: i64,
        mut visit: impl FnMut(&[u8]) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        let span = keys::attached_span(&self.name, id);
        let prefix = span.start.len();
        self.each_row(span, |row, _| visit(&row[prefix..]))
    }

    /// Refuses a lease that has a key outside those that the caller may use.
    pub(crate) fn check_lease_keys(&self, id: i64, inputs: &Inputs) -> Result<(), Stop> {
        let Some(allowed) = &inputs.lease_keys else { return Ok(()) };
        let span = keys::attached_span(&self.name, id);
        let prefix = span.start.len();
        let mut scan = self.scan(span)?;
        while let Some((row, _)) = scan.row() {
            let hint = "the lease has keys outside your rights";
            let interval = allowed.iter().find(|it| it.contains(&row[prefix..]));
            match interval.ok_or_else(|| Failure::new(FailureKind::PermissionDenied, hint))? {
                interval if interval.end.is_empty() => break,
                interval => scan.seek(&keys::attached(&self.name, id, &interval.end))?,
            }
        }
        Ok(())
    }

    /// The reply has the granted time in place of the time left, which only the leader's memory knows.
    pub(crate) fn time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
        inputs: &Inputs,
    ) -> Result<LeaseTimeToLiveResponse, Stop> {
        let mut reply = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
        let Some(lease) = self.lease(request.id)? else { return Ok(reply) };
        (reply.ttl, reply.granted_ttl) = (lease.ttl, lease.ttl);
        if request.keys {
            // Attached keys have no history, so they cannot be read beside a partly written revision.
            if self.state.is_staged {
                return Err(FailureKind::NoLeader.into());
            }
            self.check_lease_keys(request.id, inputs)?;
            let mut bytes = 0;
            self.each_attached(request.id, |key| {
                bytes += size_of::<Bytes>() + key.len();
                reply.keys.push(Bytes::copy_from_slice(key));
                self.check_reply_size(bytes).map(|()| true)
            })?;
        }
        Ok(reply)
    }
}
