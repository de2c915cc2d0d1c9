//! Store support: a promise from one store to another that covers all their shared ranges, so that an idle leader can
//! read without a round trip. CockroachDB's leader leases use the same idea.
//!
//! Every liveness heartbeat carries the sender's clock. The receiver *supports* the sender's incarnation for one lease
//! from then on. Its next heartbeat reports the *epoch* of that support and the clock value that it received. The epoch
//! changes whenever support restarts, after a lapse or for a new incarnation. While a replica's fortified leader
//! ([`crate::lease::fortification`]) is on a supported store, it votes for no other candidate.
//!
//! Suppose a member reports "epoch 7, received your 10:00:00". The leader then knows that the member has been bound
//! without a gap from its first report of epoch 7, and stays bound until one lease after 10:00:00. So an
//! acknowledgement requested under epoch 7 is as good as a fresh one. This relies on clock rates only, and never
//! compares the clocks of two stores.
//!
//! A distant sender is supported for longer. The grant reports that *extension*, so a leader relies only on what was
//! promised, and a promise is never shortened.
//!
//! Invariants: a leader counts from a time that it read before passing the heartbeat to the transport. Support is
//! granted and checked under one lock, with the clock read under that lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use cribwork_types::codec::Reader;
use cribwork_types::mutant;
use cribwork_types::{CodecError, Runtime, StoreId};
use dashmap::DashMap;
use parking_lot::Mutex;

use crate::options::less_drift;

/// Identifies one uninterrupted period of support by one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportEpoch {
    /// The incarnation of the supporting store, which forgets its support when it restarts.
    incarnation: u64,
    /// Counted by that store.
    epoch: u64,
}

impl SupportEpoch {
    fn is_same(self, other: Self) -> bool {
        let incarnation =
            self.incarnation == other.incarnation || mutant!("support-of-another-life");
        incarnation && self.epoch == other.epoch || mutant!("support-epoch-ignored")
    }
}

/// The support that this store gives a peer.
#[derive(Clone, Copy, Debug)]
struct Given {
    incarnation: u64,
    epoch: u64,
    until: Duration,
    /// The peer's clock in the newest heartbeat of this incarnation.
    peer_sent: Duration,
    /// What the last heartbeat earned beyond one lease.
    extension: Duration,
}

/// The support that a peer gives this store.
#[derive(Clone, Copy, Debug)]
struct Taken {
    epoch_id: SupportEpoch,
    until: Duration,
}

/// The part of a liveness heartbeat that concerns support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportHeartbeat {
    /// The sender's clock.
    sent: Duration,
    /// The sender's support for the receiver, if any.
    grant: Option<SupportGrant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SupportGrant {
    /// The incarnation of the supported store.
    incarnation: u64,
    epoch: u64,
    /// The clock value last received from that store.
    peer_sent: Duration,
    /// The support lasts at least one lease plus this from the arrival of that value.
    extension: Duration,
}

impl SupportHeartbeat {
    /// `sent u64, grant u8 [incarnation u64, epoch u64, peer_sent u64 [extension u32]]`; times in nanoseconds of a
    /// runtime clock. An extension of zero is left out.
    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u64(self.sent.as_nanos() as u64);
        out.put_u8(u8::from(self.grant.is_some()));
        if let Some(grant) = self.grant {
            out.put_u64(grant.incarnation);
            out.put_u64(grant.epoch);
            out.put_u64(grant.peer_sent.as_nanos() as u64);
            if !grant.extension.is_zero() {
                out.put_u32(grant.extension.as_nanos() as u32);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, CodecError> {
        let sent = Duration::from_nanos(reader.u64()?);
        let grant = match reader.flag()? {
            false => None,
            true => Some(SupportGrant {
                incarnation: reader.u64()?,
                epoch: reader.u64()?,
                peer_sent: Duration::from_nanos(reader.u64()?),
                extension: match reader.remaining() {
                    0 => Duration::ZERO,
                    _ => Duration::from_nanos(reader.u32()?.into()),
                },
            }),
        };
        Ok(Self { sent, grant })
    }
}

/// The support that a store gives to and receives from its peers.
pub(crate) struct Support {
    /// This store's incarnation.
    incarnation: u64,
    /// How long one heartbeat earns support.
    lease: Duration,
    /// How long the supported store relies on it.
    safe_lease: Duration,
    clock: Arc<dyn Runtime>,
    given: Mutex<BTreeMap<StoreId, Given>>,
    taken: DashMap<StoreId, Taken>,
}

impl Support {
    pub(crate) fn new(
        incarnation: u64,
        lease: Duration,
        safe_lease: Duration,
        clock: Arc<dyn Runtime>,
    ) -> Self {
        let (given, taken) = (Mutex::default(), DashMap::new());
        Self { incarnation, lease, safe_lease, clock, given, taken }
    }

    /// The runtime clock.
    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// The heartbeat for `peer`.
    pub(crate) fn heartbeat(&self, peer: StoreId) -> SupportHeartbeat {
        let given = self.given.lock();
        let now = self.clock.now();
        let held = given.get(&peer).filter(|it| now < it.until);
        let grant = held.map(|it| SupportGrant {
            incarnation: it.incarnation,
            epoch: it.epoch,
            peer_sent: it.peer_sent,
            extension: it.extension,
        });
        SupportHeartbeat { sent: now, grant }
    }

    /// Handles a heartbeat from this incarnation of `peer`, and supports it for one lease plus `extension`.
    pub(crate) fn receive(
        &self,
        peer: StoreId,
        incarnation: u64,
        heartbeat: SupportHeartbeat,
        extension: Duration,
    ) {
        self.give(peer, incarnation, heartbeat.sent, extension);
        self.receive_grant(peer, incarnation, heartbeat);
    }

    /// Handles a heartbeat of a peer that asks for no support, but may still give it.
    pub(crate) fn receive_grant(
        &self,
        peer: StoreId,
        incarnation: u64,
        heartbeat: SupportHeartbeat,
    ) {
        if let Some(grant) = heartbeat.grant.filter(|it| it.incarnation == self.incarnation) {
            let epoch_id = SupportEpoch { incarnation, epoch: grant.epoch };
            self.take(peer, epoch_id, grant.peer_sent, grant.extension);
        }
    }

    fn give(&self, peer: StoreId, incarnation: u64, sent: Duration, extension: Duration) {
        let mut given = self.given.lock();
        let now = self.clock.now();
        let until = now + self.lease + extension;
        let before = given.get(&peer).copied();
        let lapsed = |it: &Given| now >= it.until && !mutant!("support-goes-on");
        let next = match before {
            Some(it) if it.incarnation == incarnation && !lapsed(&it) => {
                let until = if mutant!("support-shortened") { until } else { until.max(it.until) };
                Given { until, peer_sent: it.peer_sent.max(sent), extension, ..it }
            }
            other => {
                let epoch = other.map_or(0, |it| it.epoch) + 1;
                Given { incarnation, epoch, until, peer_sent: sent, extension }
            }
        };
        given.insert(peer, next);
    }

    fn take(
        &self,
        peer: StoreId,
        epoch_id: SupportEpoch,
        peer_sent: Duration,
        extension: Duration,
    ) {
        let now = self.clock.now();
        let counted_from = if mutant!("support-from-receipt") { now } else { peer_sent.min(now) };
        let until = counted_from + self.safe_lease + less_drift(extension);
        let mut taken = self.taken.entry(peer).or_insert(Taken { epoch_id, until });
        if taken.epoch_id == epoch_id {
            taken.until = taken.until.max(until);
        } else {
            *taken = Taken { epoch_id, until };
        }
    }

    /// Drops the support of a peer that has left the cluster. Its epochs would start again, so the caller must accept
    /// no more of its heartbeats.
    pub(crate) fn forget(&self, peer: StoreId) {
        self.given.lock().remove(&peer);
        self.taken.remove(&peer);
    }

    /// The incarnation of `store` that this store supports, and until when. `None` if it gives no support.
    pub(crate) fn given_to(&self, store: StoreId) -> Option<(u64, Duration)> {
        let given = self.given.lock();
        let now = self.clock.now();
        let held = given.get(&store).filter(|it| now < it.until);
        held.map(|it| (it.incarnation, it.until))
    }

    /// The support epoch that a request sent to `store` now would be acknowledged under.
    pub(crate) fn epoch_of(&self, store: StoreId) -> Option<SupportEpoch> {
        self.taken.get(&store).map(|it| it.epoch_id)
    }

    /// True if `store` has supported this store without a gap since `epoch_id` was read, and still does at `now`.
    pub(crate) fn holds(&self, store: StoreId, epoch_id: SupportEpoch, now: Duration) -> bool {
        self.taken.get(&store).is_some_and(|it| it.epoch_id.is_same(epoch_id) && now < it.until)
    }
}

#[cfg(test)]
pub(crate) mod tests;
