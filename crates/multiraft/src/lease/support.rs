//! Support: what one store promises another for all ranges that they share, so that an idle leader may
//! read without asking anybody (the leases of CockroachDB's "leader leases", one level above Raft).
//!
//! Every liveness message carries the sender's clock. Whoever hears it *supports* the sender's store, in the
//! life that it is in, for one lease from then on, and says so in its own next message: the *epoch* of
//! its support, and the clock it heard. The epoch is another one each time support begins anew, because it had
//! lapsed, or because the store lives a new life. While a replica's bond ([`crate::lease::fortification`]) to a leader
//! lies on a supported store, its vote goes to nobody else.
//!
//! So a leader of which a member says "epoch 7, heard what you sent at 10:00:00" knows: from the moment that
//! the member first said 7, until a lease after 10:00:00, it was, or is, bound without a gap to
//! whatever this store leads. An acknowledgement that was asked for under epoch 7 is therefore
//! as good as one that is asked for now. Clocks of two stores are never compared, only their speeds.
//!
//! Invariants: a time by which a leader counts was read before the message that carries it was handed to
//! the transport. A promise and a look at it are made under one lock, by a clock read under it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use cribwork_types::codec::Reader;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{CodecError, Runtime, StoreId};
use dashmap::DashMap;
use parking_lot::Mutex;

/// Names an uninterrupted time of support by one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportEpoch {
    /// The life of the store that supports: one that starts again has forgotten.
    incarnation: u64,
    /// Counted by that store.
    epoch: u64,
}

impl SupportEpoch {
    fn is_same(self, other: Self) -> bool {
        let incarnation = self.incarnation == other.incarnation || has(Bug::SupportOfAnotherLife);
        incarnation && self.epoch == other.epoch || has(Bug::SupportEpochIgnored)
    }
}

/// What is promised to a peer.
#[derive(Clone, Copy, Debug)]
struct Given {
    incarnation: u64,
    epoch: u64,
    until: Duration,
    /// The peer's clock in its newest message of this life.
    peer_sent: Duration,
}

/// What a peer has promised.
#[derive(Clone, Copy, Debug)]
struct Taken {
    epoch_id: SupportEpoch,
    until: Duration,
}

/// The part of a liveness message that is about support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SupportHeartbeat {
    /// The sender's clock.
    sent: Duration,
    /// What the sender promises to whom it writes to, if anything.
    grant: Option<SupportGrant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SupportGrant {
    /// Of the store that is supported.
    incarnation: u64,
    epoch: u64,
    /// The clock of that store, as it was heard.
    peer_sent: Duration,
}

impl SupportHeartbeat {
    /// `sent u64, grant u8 [incarnation u64, epoch u64, peer_sent u64]`; times in nanoseconds of a runtime clock.
    pub(crate) fn encode_into(&self, out: &mut BytesMut) {
        out.put_u64(self.sent.as_nanos() as u64);
        out.put_u8(u8::from(self.grant.is_some()));
        if let Some(grant) = self.grant {
            out.put_u64(grant.incarnation);
            out.put_u64(grant.epoch);
            out.put_u64(grant.peer_sent.as_nanos() as u64);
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
            }),
        };
        Ok(Self { sent, grant })
    }
}

/// Support given to and taken from a node's peers.
pub(crate) struct Support {
    /// This node's own life.
    incarnation: u64,
    /// For how long one message is a promise.
    lease: Duration,
    /// For how long the other side counts on it.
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

    /// What to tell `peer`.
    pub(crate) fn heartbeat(&self, peer: StoreId) -> SupportHeartbeat {
        let given = self.given.lock();
        let now = self.clock.now();
        let held = given.get(&peer).filter(|it| now < it.until);
        let grant = held.map(|it| SupportGrant {
            incarnation: it.incarnation,
            epoch: it.epoch,
            peer_sent: it.peer_sent,
        });
        SupportHeartbeat { sent: now, grant }
    }

    /// `peer`, which is in its life `incarnation`, has said `heartbeat`.
    pub(crate) fn receive(&self, peer: StoreId, incarnation: u64, heartbeat: SupportHeartbeat) {
        self.give(peer, incarnation, heartbeat.sent);
        if let Some(grant) = heartbeat.grant.filter(|it| it.incarnation == self.incarnation) {
            self.take(peer, SupportEpoch { incarnation, epoch: grant.epoch }, grant.peer_sent);
        }
    }

    fn give(&self, peer: StoreId, incarnation: u64, sent: Duration) {
        let mut given = self.given.lock();
        let now = self.clock.now();
        let until = now + self.lease;
        let before = given.get(&peer).copied();
        let lapsed = |it: &Given| now >= it.until && !has(Bug::SupportGoesOn);
        let next = match before {
            Some(it) if it.incarnation == incarnation && !lapsed(&it) => {
                Given { until, peer_sent: it.peer_sent.max(sent), ..it }
            }
            other => {
                let epoch = other.map_or(0, |it| it.epoch) + 1;
                Given { incarnation, epoch, until, peer_sent: sent }
            }
        };
        given.insert(peer, next);
    }

    fn take(&self, peer: StoreId, epoch_id: SupportEpoch, peer_sent: Duration) {
        let now = self.clock.now();
        let counted_from = if has(Bug::SupportFromReceipt) { now } else { peer_sent.min(now) };
        let until = counted_from + self.safe_lease;
        let mut taken = self.taken.entry(peer).or_insert(Taken { epoch_id, until });
        if taken.epoch_id == epoch_id {
            taken.until = taken.until.max(until);
        } else {
            *taken = Taken { epoch_id, until };
        }
    }

    /// The life in which `store` is supported from here, and until when; none if it is not.
    pub(crate) fn given_to(&self, store: StoreId) -> Option<(u64, Duration)> {
        let given = self.given.lock();
        let now = self.clock.now();
        let held = given.get(&store).filter(|it| now < it.until);
        held.map(|it| (it.incarnation, it.until))
    }

    /// What an acknowledgement that `store` is asked for now will rest on.
    pub(crate) fn epoch_of(&self, store: StoreId) -> Option<SupportEpoch> {
        self.taken.get(&store).map(|it| it.epoch_id)
    }

    /// True if `store` has supported this one without a gap since `epoch_id` was taken down, and still does
    /// at `now`.
    pub(crate) fn holds(&self, store: StoreId, epoch_id: SupportEpoch, now: Duration) -> bool {
        self.taken.get(&store).is_some_and(|it| it.epoch_id.is_same(epoch_id) && now < it.until)
    }
}

#[cfg(test)]
pub(crate) mod tests;
