//! The GC safe point: how far garbage collection may go.
//!
//! ```text
//!  target: now - GC life time (`retention`), or a client's request; limited by services and cursors
//!     | heartbeat response
//!     v
//!  each range's leader resolves the locks up to the target, and reports when none are left
//!     |
//!     v
//!  resolved_ts: the minimum of these reports  --heartbeat response-->  versions up to it are collected
//! ```
//!
//! A reader that finds a lock looks up the transaction's status at its primary key, which may be in any range. So no
//! range may collect that status while any range still has a lock of the transaction.
//!
//! Invariant: a transaction that committed at or below `resolved_ts` has no locks, and cannot get new ones. It held all
//! its locks before it took its commit timestamp, which was issued before the target was set. A delayed duplicate of a
//! prewrite is rejected: it either finds the transaction's commit record, or is older than the range's safe point.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::cribwork::inspect::{GcHold, GcStatus};
use cribwork_proto::pdpb;
use cribwork_router::RangeMap;
use cribwork_rpc::ServerError;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{KeyRange, RangeId, Timestamp};

use super::PlacementDriver;
use super::meta_storage::{self, ServiceSafePoint};
use super::state::LeaderState;

/// Maximum length of a service id, in bytes.
const SERVICE_BYTES_MAX: usize = 256;
/// Maximum number of service safe points.
const SERVICES_MAX: usize = 256;
/// Maximum numbers of holds and of unresolved ranges in a [`GcStatus`].
const LISTED_HOLDS_MAX: usize = 256;
const LISTED_RANGES_MAX: usize = 32;

/// The GC life time under [`Quirk::BriefVersions`], in milliseconds.
const BRIEF_LIFE_TIME_MS: u64 = 300;
/// The safe point advances automatically this many times per GC life time.
const STEPS_PER_LIFE_TIME: u64 = 10;

/// The timestamp up to which each range has resolved its locks. Kept in memory only: a new placement leader collects
/// the reports again.
#[derive(Default)]
pub(super) struct ResolveProgress {
    /// The range's epoch version at the time of the report, and the timestamp. A report covers only the keys of that
    /// version.
    ranges: BTreeMap<RangeId, (u64, Timestamp)>,
    resolved_ts: Timestamp,
}

impl ResolveProgress {
    /// Records that a range has no locks up to `ts`. A higher report of an earlier leader remains valid.
    pub(super) fn report(&mut self, range: RangeId, version: u64, ts: Timestamp) {
        let known = self.ranges.entry(range).or_insert((version, ts));
        match version.cmp(&known.0) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => known.1 = known.1.max(ts),
            std::cmp::Ordering::Greater => *known = (version, ts),
        }
    }

    /// The timestamp up to which no range has a lock.
    pub(super) fn resolved_ts(&self) -> Timestamp {
        self.resolved_ts
    }

    /// The ids of the first ranges that have not resolved their locks up to `target`.
    fn behind(&self, map: &RangeMap, target: Timestamp) -> Vec<u64> {
        if self.resolved_ts >= target {
            return Vec::new();
        }
        let behind = map.iter().map(|entry| &entry.descriptor).filter(|range| {
            self.ranges.get(&range.id).is_none_or(|it| it.0 != range.epoch.version || it.1 < target)
        });
        behind.map(|range| range.id.get()).take(LISTED_RANGES_MAX).collect()
    }

    /// Advances the cluster-wide minimum if current reports cover the whole keyspace.
    fn advance(&mut self, map: &RangeMap) {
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
        // A directory that ends before the keyspace does has a gap.
        if end.is_none() {
            self.resolved_ts = self.resolved_ts.max(lowest);
        }
    }
}

/// The lowest unexpired service safe point or cursor.
fn min_service_safe_point(state: &LeaderState, now_ms: u64) -> Timestamp {
    let live = state.services.iter().filter(|point| point.expires_ms > now_ms);
    let held = live.map(|point| Timestamp(point.safe_point)).chain(state.cursor_hold(now_ms));
    held.min().unwrap_or(Timestamp::MAX)
}

/// The new safe point if `to` is requested. It stays below every timestamp that may still be issued.
fn raised(state: &LeaderState, to: Timestamp, now_ms: u64) -> Timestamp {
    let to = to.min(min_service_safe_point(state, now_ms)).min(state.tso.floor().prev());
    to.max(Timestamp(state.safe_point))
}

impl PlacementDriver {
    /// Advances the safe point with time, and checks how far the ranges have resolved their locks.
    pub(super) async fn advance_gc(&self) {
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        let due = self.with_state(|state| {
            if state.resolve_progress.resolved_ts().get() < state.safe_point {
                state.resolve_progress.advance(state.directory.map());
            }
            let life_time_ms = match at_work(Quirk::BriefVersions) {
                true => BRIEF_LIFE_TIME_MS,
                false => state.life_time(now, now_ms).as_millis() as u64,
            };
            // Uses the oracle's time: if no timestamps are issued, there is nothing to collect.
            let end_ms = state.tso.floor().physical_ms().saturating_sub(life_time_ms);
            let before_ms = Timestamp(state.safe_point).physical_ms();
            let to = Timestamp::new(end_ms, 0);
            let moves = life_time_ms > 0
                && end_ms >= before_ms + life_time_ms / STEPS_PER_LIFE_TIME
                && raised(state, to, now_ms).get() > state.safe_point;
            moves.then_some(to)
        });
        if let Ok(Some(to)) = due
            && let Err(error) = self.raise_safe_point(to.get()).await
        {
            tracing::debug!(%error, "cannot advance the GC safe point yet");
        }
    }

    /// Advances the GC safe point to `to`, or as far as the service safe points allow. Returns the new safe point.
    pub(crate) async fn raise_safe_point(&self, to: u64) -> Result<u64, ServerError> {
        let now_ms = self.time_ms();
        let raise = |state: &LeaderState| {
            let now = raised(state, Timestamp(to), now_ms).get();
            let row = (now > state.safe_point).then(|| meta_storage::safe_point(now));
            Ok((row.into_iter().collect(), now))
        };
        self.change(raise, |state, now| state.safe_point = *now).await
    }

    /// The safe point and what holds it back; `None` unless this node is the placement leader.
    pub fn gc_status(&self) -> Option<GcStatus> {
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        let status = self.with_state(|state| {
            let life_time_ms = state.life_time(now, now_ms).as_millis() as u64;
            let end_ms = state.tso.floor().physical_ms().saturating_sub(life_time_ms);
            let hold = |kind: &str, name: &str, ts: Timestamp, expires_in_ms: u64| GcHold {
                kind: kind.to_owned(),
                name: name.to_owned(),
                ts: ts.get(),
                expires_in_ms,
                blocking: life_time_ms > 0 && ts.physical_ms() < end_ms,
            };
            let cursors = state.cursor_holds(now_ms);
            let mut holds: Vec<_> =
                cursors.map(|(name, ts, left_ms)| hold("cursor", name, ts, left_ms)).collect();
            for point in state.services.iter().filter(|point| point.expires_ms > now_ms) {
                let (name, ts) =
                    (String::from_utf8_lossy(&point.service), Timestamp(point.safe_point));
                holds.push(hold("service", &name, ts, point.expires_ms - now_ms));
            }
            holds.sort_by_key(|hold| hold.ts);
            holds.truncate(LISTED_HOLDS_MAX);
            let (progress, target) = (&state.resolve_progress, Timestamp(state.safe_point));
            GcStatus {
                target_ts: target.get(),
                safe_point: progress.resolved_ts().get(),
                life_time_ms,
                holds,
                unresolved_ranges: progress.behind(state.directory.map(), target),
            }
        });
        status.ok()
    }

    /// The safe points and GC barriers, in PD's format.
    pub(crate) fn gc_state(&self) -> Result<pdpb::GcState, ServerError> {
        let now_ms = self.time_ms();
        self.with_state(|state| {
            let barrier = |point: &ServiceSafePoint| pdpb::GcBarrierInfo {
                barrier_id: String::from_utf8_lossy(&point.service).into_owned(),
                barrier_ts: point.safe_point,
                ttl_seconds: (point.expires_ms.saturating_sub(now_ms) / 1000) as i64,
            };
            let live = state.services.iter().filter(|point| point.expires_ms > now_ms);
            pdpb::GcState {
                txn_safe_point: state.safe_point,
                gc_safe_point: state.resolve_progress.resolved_ts().get(),
                gc_barriers: live.map(barrier).collect(),
                ..pdpb::GcState::default()
            }
        })
    }

    /// Sets a service safe point for `ttl_s` seconds, or removes it if `ttl_s` is not positive. Returns the minimum
    /// over all services. A point below the cluster's safe point is not recorded, and the cluster's is returned.
    pub(crate) async fn service_safe_point(
        &self,
        service: Bytes,
        ttl_s: i64,
        safe_point: u64,
    ) -> Result<u64, ServerError> {
        if service.is_empty() || service.len() > SERVICE_BYTES_MAX {
            let why = format!(
                "the service id has {} bytes, but must have 1 to {SERVICE_BYTES_MAX}",
                service.len()
            );
            return Err(ServerError::Invalid(why));
        }
        let now_ms = self.time_ms();
        let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000);
        let expires_ms = now_ms.saturating_add(ttl_ms);
        let point = ServiceSafePoint { service, expires_ms, safe_point };
        let plan = |state: &LeaderState| {
            if ttl_ms > 0 && point.safe_point < state.safe_point {
                return Ok((Vec::new(), state.services.clone()));
            }
            let (live, expired): (Vec<_>, Vec<_>) =
                state.services.iter().partition(|old| old.expires_ms > now_ms);
            let mut services: Vec<_> =
                live.into_iter().filter(|old| old.service != point.service).cloned().collect();
            if services.len() >= SERVICES_MAX {
                let why = format!("there are already {SERVICES_MAX} service safe points");
                return Err(ServerError::Invalid(why));
            }
            let mut rows: Vec<_> =
                expired.iter().map(|old| meta_storage::delete_service(&old.service)).collect();
            match ttl_ms {
                0 => rows.push(meta_storage::delete_service(&point.service)),
                _ => {
                    rows.push(meta_storage::service(&point));
                    services.push(point.clone());
                }
            }
            Ok((rows, services))
        };
        self.change(plan, |state, services| state.services = services.clone()).await?;
        self.with_state(|state| match min_service_safe_point(state, now_ms) {
            Timestamp::MAX => state.safe_point,
            _ if ttl_ms > 0 && safe_point < state.safe_point => state.safe_point,
            lowest => lowest.get(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_types::{RangeDescriptor, RangeEpoch, key};

    use super::*;
    use crate::leader::tests::harness::TestNode;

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
    fn the_status_names_what_holds_collection_back() {
        let node = TestNode::first(1);
        let now = node.wait(node.driver.tso(1)).unwrap();
        node.wait(node.driver.raise_safe_point(1)).unwrap();
        let point = |name: &'static str, safe_point, expires_ms| ServiceSafePoint {
            service: name.into(),
            safe_point,
            expires_ms,
        };
        let services = vec![
            point("new", now.get(), u64::MAX),
            point("old", 5, u64::MAX),
            point("expired", 4, 0),
        ];
        node.driver.with_state(|state| state.services = services).unwrap();
        let status = node.driver.gc_status().unwrap();
        let holds: Vec<_> = status.holds.iter().map(|it| (&*it.name, it.blocking)).collect();
        assert_eq!(holds, [("old", true), ("new", false)]);
        assert_eq!(status.unresolved_ranges.len(), node.plan.ranges.len());
    }

    #[test]
    fn versions_are_collected_only_after_every_range_has_reported() {
        let (mut map, mut resolve_progress) = (RangeMap::new(), ResolveProgress::default());
        let mut resolved_ts = |resolve_progress: &mut ResolveProgress,
                               changed: Option<RangeDescriptor>| {
            changed.into_iter().for_each(|range| drop(map.insert(Arc::new(range))));
            resolve_progress.advance(&map);
            resolve_progress.resolved_ts().get()
        };
        resolve_progress.report(RangeId(1), 1, Timestamp(50));
        assert_eq!(
            resolved_ts(&mut resolve_progress, Some(range(1, 1, "", "m"))),
            0,
            "a gap at the end"
        );
        assert_eq!(
            resolved_ts(&mut resolve_progress, Some(range(2, 1, "m", ""))),
            0,
            "2 has not reported"
        );
        resolve_progress.report(RangeId(2), 1, Timestamp(40));
        assert_eq!(resolved_ts(&mut resolve_progress, None), 40);
        // A new leader that has not scanned for locks yet does not undo the earlier report.
        resolve_progress.report(RangeId(2), 1, Timestamp::ZERO);
        resolve_progress.report(RangeId(1), 1, Timestamp(60));
        resolve_progress.report(RangeId(2), 1, Timestamp(60));
        // But range 1's report does not cover the keys that it gains.
        assert_eq!(resolved_ts(&mut resolve_progress, Some(range(1, 2, "", "t"))), 40);
        resolve_progress.report(RangeId(1), 2, Timestamp(70));
        assert_eq!(resolved_ts(&mut resolve_progress, None), 40, "range 2 has changed too");
        assert_eq!(resolved_ts(&mut resolve_progress, Some(range(3, 3, "t", ""))), 40);
        resolve_progress.report(RangeId(3), 3, Timestamp(65));
        assert_eq!(resolved_ts(&mut resolve_progress, None), 65);
    }
}
