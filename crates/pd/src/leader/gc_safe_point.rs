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
//!     |
//!     v
//!  swept_ts: the minimum up to which that is done, persisted  --heartbeat response-->  where a new leader's sweep starts
//! ```
//!
//! A reader that finds a lock looks up the transaction's status at its primary key, which may be in any range. So no
//! range may collect that status while any range still has a lock of the transaction.
//!
//! Invariant: a transaction that committed at or below `resolved_ts` has no locks, and cannot get new ones. It held all
//! its locks before it took its commit timestamp, which was issued before the target was set. A delayed duplicate of a
//! prewrite is rejected: it either finds the transaction's commit record, or is older than the range's safe point.

use bytes::Bytes;
use cribwork_proto::cribwork::inspect::{GcHold, GcStatus};
use cribwork_proto::pdpb;
use cribwork_rpc::ServerError;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{FeatureLevel, Timestamp, mutant};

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

/// The lowest unexpired service safe point or cursor.
fn min_service_safe_point(state: &LeaderState, now_ms: u64) -> Timestamp {
    let live = state.services.iter().filter(|point| point.expires_ms > now_ms);
    let held = live.map(|point| Timestamp(point.safe_point)).chain(state.cursor_hold(now_ms));
    held.min().unwrap_or(Timestamp::MAX)
}

/// The new safe point if `to` is requested. It stays below every timestamp that may still be issued.
fn raised(state: &LeaderState, to: Timestamp, now_ms: u64) -> Timestamp {
    if state.outage_ms(now_ms).is_some() {
        return Timestamp(state.safe_point);
    }
    let to = to.min(min_service_safe_point(state, now_ms)).min(state.tso.floor().prev());
    to.max(Timestamp(state.safe_point))
}

/// The oldest time that a life time of `life_time_ms` keeps, in Unix milliseconds. The oracle's time stands still while
/// nobody asks for timestamps, so the clock counts too.
fn kept_from_ms(state: &LeaderState, life_time_ms: u64, now_ms: u64) -> u64 {
    let now_ms = if mutant!("idle-safe-point-stalls") { 0 } else { now_ms };
    state.tso.floor().physical_ms().max(now_ms).saturating_sub(life_time_ms)
}

/// The target that the passing of time calls for, if the safe point can move.
///
/// In an idle cluster the safe point stops once it covers every commit, so the ranges have nothing more to do.
fn due_target(state: &mut LeaderState, life_time_ms: u64, now_ms: u64) -> Option<Timestamp> {
    let end_ms = kept_from_ms(state, life_time_ms, now_ms);
    let before_ms = Timestamp(state.safe_point).physical_ms();
    if life_time_ms == 0 || end_ms < before_ms + life_time_ms / STEPS_PER_LIFE_TIME {
        return None;
    }
    let (to, floor) = (Timestamp::new(end_ms, 0), state.tso.floor());
    // An async commit may have the timestamp after the last one issued. The leader uses that one up, once.
    if to >= floor && state.gc_last_ts != floor.prev() {
        state.gc_last_ts = state.tso.take(1, 0).ok()?.last();
    }
    (raised(state, to, now_ms).get() > state.safe_point).then_some(to)
}

/// The oldest cursor's timestamp, if only the cursors there keep the safe point from passing it.
pub(super) fn blocking_cursor_ts(
    state: &LeaderState,
    life_time_ms: u64,
    now_ms: u64,
) -> Option<Timestamp> {
    let ts = state.cursor_hold(now_ms)?;
    let mut services = state.services.iter().filter(|point| point.expires_ms > now_ms);
    let is_blocking = life_time_ms > 0
        && ts.physical_ms() < kept_from_ms(state, life_time_ms, now_ms)
        && ts < state.tso.floor().prev()
        && state.outage_ms(now_ms).is_none()
        && (services.all(|point| point.safe_point > ts.get())
            || mutant!("eviction-passes-service"));
    is_blocking.then_some(ts)
}

impl PlacementDriver {
    /// Advances the safe point with time, and checks how far the ranges have resolved their locks and been swept.
    pub(super) async fn advance_gc(&self) {
        let serves = self.note_outage().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot hold the GC safe point after an outage yet");
            false
        });
        let (now, now_ms) = (self.parts().runtime.now(), self.time_ms());
        if serves && let Err(error) = self.evict_oldest_cursor().await {
            tracing::debug!(%error, "cannot evict a cursor yet");
        }
        if serves && let Err(error) = self.delete_expired_services().await {
            tracing::debug!(%error, "cannot delete the expired service safe points yet");
        }
        let due = self.with_state(|state| {
            state.resolved.advance(state.directory.map());
            state.swept.advance(state.directory.map());
            let life_time_ms = match at_work(Quirk::BriefVersions) {
                true => BRIEF_LIFE_TIME_MS,
                false => state.life_time(now, now_ms).as_millis() as u64,
            };
            let is_unstored =
                state.features >= FeatureLevel::GROWTH && state.swept.ts() > state.stored_swept_ts;
            (due_target(state, life_time_ms, now_ms), is_unstored)
        });
        let Ok((target, is_unstored)) = due else { return };
        if let Some(to) = target.filter(|_| serves)
            && let Err(error) = self.raise_safe_point(to.get()).await
        {
            tracing::debug!(%error, "cannot advance the GC safe point yet");
        }
        if is_unstored && let Err(error) = self.store_swept_ts().await {
            tracing::debug!(%error, "cannot store the progress of garbage collection yet");
        }
    }

    /// Persists how far all ranges are swept, so that a restart of the whole cluster repeats none of that work.
    async fn store_swept_ts(&self) -> Result<Timestamp, ServerError> {
        let plan = |state: &LeaderState| {
            let ts = state.swept.ts();
            Ok((vec![meta_storage::swept_ts(ts)], ts))
        };
        self.change(plan, |state, ts| state.stored_swept_ts = *ts).await
    }

    /// Deletes the service safe points that their clients have neither renewed nor removed.
    async fn delete_expired_services(&self) -> Result<(), ServerError> {
        let now_ms = self.time_ms();
        let is_expired = move |point: &ServiceSafePoint| point.expires_ms <= now_ms;
        if !self.with_state(|state| state.services.iter().any(is_expired))? {
            return Ok(());
        }
        let plan = |state: &LeaderState| {
            let expired = state.services.iter().filter(|point| is_expired(point));
            Ok((expired.map(|point| meta_storage::delete_service(&point.service)).collect(), ()))
        };
        self.change(plan, move |state, ()| state.services.retain(|point| !is_expired(point))).await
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
            let end_ms =
                kept_from_ms(state, life_time_ms, now_ms).min(state.tso.floor().physical_ms());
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
            let (progress, target) = (&state.resolved, Timestamp(state.safe_point));
            GcStatus {
                target_ts: target.get(),
                safe_point: progress.ts().get(),
                life_time_ms,
                holds,
                unresolved_ranges: progress.behind(
                    state.directory.map(),
                    target,
                    LISTED_RANGES_MAX,
                ),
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
                gc_safe_point: state.resolved.ts().get(),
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
    use std::time::Duration;

    use super::*;
    use crate::leader::tests::harness::TestNode;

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
    fn an_abandoned_service_safe_point_is_deleted_once_it_has_expired() {
        let node = TestNode::paused(1, 1);
        let held = node.wait(node.driver.tso(1)).unwrap().get();
        node.wait(node.driver.service_safe_point("brief".into(), 3, held)).unwrap();
        node.wait(node.driver.service_safe_point("long".into(), 60, held)).unwrap();
        node.run_with_heartbeats(6);
        let services = node.driver.with_state(|state| state.services.clone()).unwrap();
        let names: Vec<_> = services.into_iter().map(|point| point.service).collect();
        assert_eq!(names, ["long"]);
    }

    #[test]
    fn the_safe_point_of_an_idle_cluster_passes_the_last_commit_and_then_rests() {
        let node = TestNode::paused(1, 1);
        let last = node.wait(node.driver.tso(1)).unwrap();
        let set = |state: &mut LeaderState| {
            state.settings = state.settings.with("gc_life_time", "10s").unwrap();
        };
        node.driver.with_state(set).unwrap();
        let target_after = |seconds| {
            node.run_with_heartbeats(seconds);
            node.driver.gc_status().unwrap().target_ts
        };
        assert!(target_after(9) < last.get(), "the life time has not passed");
        let (async_commit, target) = (last.get() + 1, target_after(4));
        assert!(target >= async_commit, "the safe point of an idle cluster stood still");
        assert_eq!(target_after(15), target, "the ranges were given work for nothing");
        assert!(node.wait(node.driver.tso(1)).unwrap().get() > target);
    }

    #[test]
    fn how_far_all_ranges_are_swept_survives_a_crash() {
        let node = TestNode::paused(2, 1);
        node.wait(node.driver.tso(1)).unwrap();
        let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
        let mut request = node.heartbeat_request(1, &led);
        for (report, swept_ts) in request.ranges.iter_mut().zip(5..) {
            (report.unlocked_ts, report.swept_ts) = (20, swept_ts);
        }
        node.wait(node.driver.heartbeat(request)).unwrap();
        for store in [2, 3] {
            node.heartbeat(store, true, &[]);
        }
        node.run_for(Duration::from_secs(2));
        let progress = |node: &TestNode| {
            let response = node.heartbeat(2, true, &[]);
            (response.gc_safe_point, response.gc_swept_ts)
        };
        assert_eq!(progress(&node), (20, 5));
        assert_eq!(progress(&node.crash()), (5, 5));
    }
}
