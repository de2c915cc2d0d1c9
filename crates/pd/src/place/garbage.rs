//! How far garbage collection may go.
//!
//! ```text
//!  wanted: now - the life time (`retention`), or what a client asks for, held back by services
//!     | heartbeat's answer
//!     v
//!  each range's leader resolves what has locks up to there, and reports when it sees none
//!     |
//!     v
//!  everywhere: the lowest of these reports  --heartbeat's answer-->  versions up to there are collected
//! ```
//!
//! Whoever meets a lock asks the transaction's primary what became of it, and the primary may lie in any range. So no
//! range forgets that before no range has a lock that could raise the question.
//!
//! Invariant: a transaction that committed at or below `everywhere` has no lock anywhere, and gets none. It had all of
//! them before it took its commit timestamp, which was handed out before the wanted point was set; and a late
//! copy of a prewrite finds the transaction's own record, or is older than the range's safe point, and is refused.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::pdpb;
use cribwork_router::RangeMap;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{KeyRange, RangeId, Timestamp};

use super::Place;
use super::lead::Lead;
use super::rows::{self, ServicePoint};
use cribwork_rpc::ServerError;

/// Longest name of a service that holds garbage collection back, bytes.
const SERVICE_BYTES_MAX: usize = 256;
/// Most services that hold garbage collection back at a time.
const SERVICES_MAX: usize = 256;

/// The life time of versions under [`Quirk::BriefVersions`], milliseconds.
const BRIEF_LIFE_MS: u64 = 300;
/// The safe point moves by itself in so many steps a life time.
const STEPS_A_LIFE: u64 = 10;

/// Up to which timestamp the leader of each range has seen no locks. In memory only: a new leader of placement
/// hears it all anew.
#[derive(Default)]
pub(super) struct Unlocked {
    /// With the range's version then: for more keys than it had, it says nothing.
    ranges: BTreeMap<RangeId, (u64, Timestamp)>,
    everywhere: Timestamp,
}

impl Unlocked {
    /// A range's leader has seen no lock up to `ts`. What another leader has seen before holds on.
    pub(super) fn report(&mut self, range: RangeId, version: u64, ts: Timestamp) {
        let known = self.ranges.entry(range).or_insert((version, ts));
        match version.cmp(&known.0) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => known.1 = known.1.max(ts),
            std::cmp::Ordering::Greater => *known = (version, ts),
        }
    }

    /// Up to which timestamp no range has a lock.
    pub(super) fn everywhere(&self) -> Timestamp {
        self.everywhere
    }

    /// Looks whether all of the key space has got further.
    fn look(&mut self, map: &RangeMap) {
        self.ranges.retain(|range, _| map.get_by_id(*range).is_some());
        let (mut lowest, mut end) = (Timestamp::MAX, Some(Bytes::new()));
        for entry in map.scan(&KeyRange::all(), usize::MAX) {
            let range = &entry.descriptor;
            let known = self.ranges.get(&range.id).filter(|it| it.0 == range.epoch.version);
            let Some((_, ts)) = known.filter(|_| end.as_ref() == Some(&range.span.start)) else {
                return;
            };
            lowest = lowest.min(*ts);
            end = Some(range.span.end.clone()).filter(|end| !end.is_empty());
        }
        // A map that ends early has a hole.
        if end.is_none() {
            self.everywhere = self.everywhere.max(lowest);
        }
    }
}

/// How far services let the safe point go.
fn held_back(lead: &Lead, now_ms: u64) -> Timestamp {
    let live = lead.services.iter().filter(|point| point.expires_ms > now_ms);
    live.map(|point| Timestamp(point.safe_point)).min().unwrap_or(Timestamp::MAX)
}

/// Where the safe point goes if `to` is asked for. Timestamps that may yet be handed out stay above it.
fn raised(lead: &Lead, to: Timestamp, now_ms: u64) -> Timestamp {
    let to = to.min(held_back(lead, now_ms)).min(lead.tso.floor().prev());
    to.max(Timestamp(lead.safe_point))
}

impl Place {
    /// Moves the safe point on with time, and looks how far the ranges have followed.
    pub(super) async fn look_for_garbage(&self) {
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        let due = self.with_lead(|lead| {
            if lead.unlocked.everywhere().get() < lead.safe_point {
                lead.unlocked.look(lead.directory.map());
            }
            let life_ms = match at_work(Quirk::BriefVersions) {
                true => BRIEF_LIFE_MS,
                false => lead.life_time(now, now_ms).as_millis() as u64,
            };
            // By the oracle's time: where nobody takes timestamps, there is nothing to collect.
            let end_ms = lead.tso.floor().physical_ms().saturating_sub(life_ms);
            let before_ms = Timestamp(lead.safe_point).physical_ms();
            let to = Timestamp::new(end_ms, 0);
            let moves = life_ms > 0
                && end_ms >= before_ms + life_ms / STEPS_A_LIFE
                && raised(lead, to, now_ms).get() > lead.safe_point;
            moves.then_some(to)
        });
        if let Ok(Some(to)) = due
            && let Err(error) = self.raise_safe_point(to.get()).await
        {
            tracing::debug!(%error, "the safe point of garbage collection stays for now");
        }
    }

    /// Moves the garbage collection safe point up to `to`, or as far as services that hold it back allow; the point
    /// then.
    pub(crate) async fn raise_safe_point(&self, to: u64) -> Result<u64, ServerError> {
        let now_ms = self.time_ms();
        let raise = |lead: &Lead| {
            let now = raised(lead, Timestamp(to), now_ms).get();
            let row = (now > lead.safe_point).then(|| rows::safe_point(now));
            Ok((row.into_iter().collect(), now))
        };
        self.change(raise, |lead, now| lead.safe_point = *now).await
    }

    /// Everything that is known of garbage collection.
    pub(crate) fn gc_state(&self) -> Result<pdpb::GcState, ServerError> {
        let now_ms = self.time_ms();
        self.with_lead(|lead| {
            let barrier = |point: &ServicePoint| pdpb::GcBarrierInfo {
                barrier_id: String::from_utf8_lossy(&point.service).into_owned(),
                barrier_ts: point.safe_point,
                ttl_seconds: (point.expires_ms.saturating_sub(now_ms) / 1000) as i64,
            };
            let live = lead.services.iter().filter(|point| point.expires_ms > now_ms);
            pdpb::GcState {
                txn_safe_point: lead.safe_point,
                gc_safe_point: lead.unlocked.everywhere().get(),
                gc_barriers: live.map(barrier).collect(),
                ..pdpb::GcState::default()
            }
        })
    }

    /// Notes a service's safe point for `ttl_s` seconds (none or less removes it); the smallest of
    /// all services. One below the cluster's comes too late: it is not noted, and the answer is that.
    pub(crate) async fn service_safe_point(
        &self,
        service: Bytes,
        ttl_s: i64,
        safe_point: u64,
    ) -> Result<u64, ServerError> {
        if service.is_empty() || service.len() > SERVICE_BYTES_MAX {
            let why = format!("a service id of {} bytes: 1 to {SERVICE_BYTES_MAX}", service.len());
            return Err(ServerError::Invalid(why));
        }
        let now_ms = self.time_ms();
        let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000);
        let expires_ms = now_ms.saturating_add(ttl_ms);
        let point = ServicePoint { service, expires_ms, safe_point };
        let plan = |lead: &Lead| {
            if ttl_ms > 0 && point.safe_point < lead.safe_point {
                return Ok((Vec::new(), lead.services.clone()));
            }
            let (live, over): (Vec<_>, Vec<_>) =
                lead.services.iter().partition(|old| old.expires_ms > now_ms);
            let mut services: Vec<_> =
                live.into_iter().filter(|old| old.service != point.service).cloned().collect();
            if services.len() >= SERVICES_MAX {
                let why = format!("{SERVICES_MAX} services hold garbage collection back already");
                return Err(ServerError::Invalid(why));
            }
            let mut news: Vec<_> = over.iter().map(|old| rows::no_service(&old.service)).collect();
            match ttl_ms {
                0 => news.push(rows::no_service(&point.service)),
                _ => {
                    news.push(rows::service(&point));
                    services.push(point.clone());
                }
            }
            Ok((news, services))
        };
        self.change(plan, |lead, services| lead.services = services.clone()).await?;
        self.with_lead(|lead| match held_back(lead, now_ms) {
            Timestamp::MAX => lead.safe_point,
            _ if ttl_ms > 0 && safe_point < lead.safe_point => lead.safe_point,
            lowest => lowest.get(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_types::{RangeDescriptor, RangeEpoch, key};

    use super::*;

    fn range(id: u64, version: u64, start: &str, end: &str) -> RangeDescriptor {
        let bound = |plain: &str| match plain {
            "" => Bytes::new(),
            plain => Bytes::from(key::encode(plain.as_bytes())),
        };
        RangeDescriptor {
            id: RangeId(id),
            span: KeyRange { start: bound(start), end: bound(end) },
            epoch: RangeEpoch { conf_ver: 1, version },
            ..RangeDescriptor::default()
        }
    }

    #[test]
    fn versions_go_only_once_every_range_has_reported() {
        let (mut map, mut unlocked) = (RangeMap::new(), Unlocked::default());
        let mut everywhere = |unlocked: &mut Unlocked, changed: Option<RangeDescriptor>| {
            changed.into_iter().for_each(|range| drop(map.insert(Arc::new(range))));
            unlocked.look(&map);
            unlocked.everywhere().get()
        };
        unlocked.report(RangeId(1), 1, Timestamp(50));
        assert_eq!(everywhere(&mut unlocked, Some(range(1, 1, "", "m"))), 0, "a hole at the end");
        assert_eq!(everywhere(&mut unlocked, Some(range(2, 1, "m", ""))), 0, "2 has said nothing");
        unlocked.report(RangeId(2), 1, Timestamp(40));
        assert_eq!(everywhere(&mut unlocked, None), 40);
        // A new leader has not looked yet, which undoes nothing.
        unlocked.report(RangeId(2), 1, Timestamp::ZERO);
        unlocked.report(RangeId(1), 1, Timestamp(60));
        unlocked.report(RangeId(2), 1, Timestamp(60));
        // But for the keys that 1 takes in, its word was not given.
        assert_eq!(everywhere(&mut unlocked, Some(range(1, 2, "", "t"))), 40);
        unlocked.report(RangeId(1), 2, Timestamp(70));
        assert_eq!(everywhere(&mut unlocked, None), 40, "2 is another one, too");
        assert_eq!(everywhere(&mut unlocked, Some(range(3, 3, "t", ""))), 40);
        unlocked.report(RangeId(3), 3, Timestamp(65));
        assert_eq!(everywhere(&mut unlocked, None), 65);
    }
}
