//! Range merges: a two-phase commit between two Raft groups, coordinated by the placement leader.
//!
//! The leader persists a row with the merge's state before it sends any request. Every placement leader drives all such
//! rows, so a merge that has started either commits or rolls back, whichever node dies. All requests to ranges and
//! stores are idempotent. The commit point is the row's change from *preparing* to *decided* or *abandoned*, which
//! happens exactly once. See the merge documentation of `cribwork-multiraft` for what a prepared range guarantees.
//!
//! Reported sizes may be old, so each range's leader measures its range when it prepares. The merge is rolled back if
//! the two are too large together.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_placement::{IdKind, Operator};
use cribwork_proto::cribwork::admin::{MergeStepKind, MergeStepRequest, RangeSize};
use cribwork_rpc::ServerError;
use cribwork_types::{CodedError, Feature, RangeDescriptor, RangeId, RuntimeExt, StoreId, mutant};
use futures::future::try_join_all;

use super::PlacementDriver;
use super::admin_ops::ORDERED;
use super::forward::forwarded;
use super::meta_storage::{self, MergeRow, MergeState};
use super::sizes;
use super::state::LeaderState;

/// How long the target (left) range may take to prepare. It keeps serving meanwhile.
const PIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the source (right) range may be frozen before the merge is rolled back.
const FREEZE_TIMEOUT: Duration = Duration::from_millis(600);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a merged range: a replica must fit into a snapshot.
const MERGED_BYTES_MAX: u64 = 256 << 20;
/// Pause before a request is retried.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum pause between retries once the merge is decided.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// One of the two ranges.
#[derive(Clone, Copy)]
enum Side {
    Target,
    Source,
}

/// A store's response to a step.
struct Stepped {
    descriptor: RangeDescriptor,
    /// The size that a leader has measured to prepare. Older builds measure nothing.
    size: Option<RangeSize>,
}

impl MergeRow {
    fn side(&self, side: Side) -> (&RangeDescriptor, &RangeDescriptor) {
        match side {
            Side::Target => (&self.target, &self.source),
            Side::Source => (&self.source, &self.target),
        }
    }

    /// The source's descriptor after it is frozen.
    fn frozen(&self) -> RangeDescriptor {
        let mut frozen = self.source.clone();
        frozen.epoch.version += 1;
        frozen
    }

    fn request(&self, cluster_id: u64, kind: MergeStepKind, side: Side) -> MergeStepRequest {
        let (range, with) = self.side(side);
        let right = match kind {
            MergeStepKind::Absorb => self.frozen().encode(),
            _ => bytes::Bytes::new(),
        };
        MergeStepRequest {
            cluster_id,
            kind: kind.into(),
            range_id: range.id.get(),
            merge: self.id,
            conf_ver: range.epoch.conf_ver,
            version: range.epoch.version,
            with_range: with.id.get(),
            with_version: with.epoch.version,
            right,
        }
    }
}

impl LeaderState {
    /// Plans a merge from the current descriptors, if the ranges can be merged and are not in another merge.
    fn plan_merge(&self, source: RangeId, target: RangeId) -> Result<MergeRow, ServerError> {
        self.check_feature(Feature::Merge)?;
        let known = |range: RangeId| {
            let entry = self.directory.map().get_by_id(range);
            let missing = || ServerError::NotFound(format!("range {range}"));
            Ok::<_, ServerError>(entry.ok_or_else(missing)?.descriptor.as_ref().clone())
        };
        let (target, source) = (known(target)?, known(source)?);
        let ids = [target.id, source.id];
        if self.merges.values().any(|it| ids.contains(&it.target.id) || ids.contains(&it.source.id))
        {
            return Err(ServerError::Busy { what: "the operator queue of these ranges" });
        }
        let size = |range| self.size(range).unwrap_or_default();
        self.check_merged_size(source.id, target.id, sizes::sum(size(target.id), size(source.id)))?;
        cribwork_router::merge(&target, &source)
            .map_err(|error| ServerError::Invalid(error.to_string()))?;
        Ok(MergeRow { id: 0, state: MergeState::Preparing, target, source })
    }

    /// True if an administrator has asked this leader for the merge.
    fn is_ordered(&self, source: RangeId, target: RangeId) -> bool {
        let merge = Operator::Merge { range: source, into: target };
        self.operators.iter().any(|it| it.operator == merge && it.scheduler == ORDERED)
    }

    /// Refuses a merge into a range of `size`. The limits of automatic merges are far below those of splits, so that
    /// the two do not undo each other.
    fn check_merged_size(
        &self,
        source: RangeId,
        target: RangeId,
        size: RangeSize,
    ) -> Result<(), ServerError> {
        let RangeSize { bytes, rows } = size;
        let (below, rows_max) = (self.policy().merge_below_bytes, self.settings.merge_rows_max());
        let why = if bytes > MERGED_BYTES_MAX {
            "the merged range would be larger than 256 MiB".to_owned()
        } else if self.is_ordered(source, target) {
            return Ok(());
        } else if bytes >= below {
            format!("together they hold {bytes} bytes, and the merge threshold is {below}")
        } else if rows > rows_max {
            format!("together they hold {rows} rows, more than {rows_max}")
        } else {
            return Ok(());
        };
        Err(ServerError::Invalid(why))
    }

    /// Records what the leader of one side has measured, and refuses the merge if that makes it too large.
    fn check_measured(
        &mut self,
        row: &MergeRow,
        side: Side,
        measured: Option<RangeSize>,
    ) -> Result<(), ServerError> {
        let (range, other) = row.side(side);
        if measured.is_some() && !mutant!("merge-unmeasured") {
            self.set_size(range.id, measured);
        }
        let (source, target) = (row.source.id, row.target.id);
        let size = match self.size(range.id) {
            Some(size) => size,
            // An older store reports an empty range like one of unknown size.
            None if self.is_ordered(source, target) => RangeSize::default(),
            None => {
                let why = format!("the size of range {} is not known", range.id);
                return Err(ServerError::Invalid(why));
            }
        };
        let both = sizes::sum(size, self.size(other.id).unwrap_or_default());
        self.check_merged_size(source, target, both)
    }

    fn end_merge(&mut self, id: u64) {
        self.merges.remove(&id);
        self.driven.remove(&id);
    }

    /// Updates the in-memory state after a merge has committed.
    fn merged(&mut self, row: &MergeRow, now: &RangeDescriptor) {
        let (target, source) = (row.target.id, row.source.id);
        self.end_merge(row.id);
        // If the merged range's leader has reported it already, the report has its size or will soon.
        let known = self.directory.map().get_by_id(target);
        if known.is_some_and(|known| known.descriptor.epoch.version < now.epoch.version) {
            self.merge_sizes(source, target);
        }
        self.directory.report(now.clone().into(), None, 0);
        self.set_size(source, None);
        self.resolved.forget(source);
        self.swept.forget(source);
        let load = self.loads.remove(&source).unwrap_or_default();
        *self.loads.entry(target).or_default() += load;
        self.directory.mark_changed(target);
        self.unsplittable_by_size.remove(&source);
        self.unsplittable_by_load.remove(&source);
        self.changed_at.remove(&source);
        self.split_at.remove(&source);
    }
}

impl PlacementDriver {
    /// Merges `source` into its left neighbour `target`. Returns once the merge has committed or rolled back.
    pub(super) async fn merge_now(
        &self,
        source: RangeId,
        target: RangeId,
    ) -> Result<(), ServerError> {
        self.with_state(|state| state.plan_merge(source, target))??;
        let id = self.reserve_ids(IdKind::Range, 1).await?;
        let plan = move |state: &LeaderState| {
            let row = MergeRow { id, ..state.plan_merge(source, target)? };
            Ok((vec![meta_storage::merge(&row)], row))
        };
        let begin = move |state: &mut LeaderState, row: &MergeRow| {
            state.merges.insert(id, row.clone());
            state.driven.insert(id);
        };
        let driver = self.clone();
        self.detached(Box::pin(async move {
            driver.change(plan, begin).await?;
            driver.drive_merge(id).await
        }))
        .await
    }

    /// Resumes the merges that no task is driving: those that an earlier leader started.
    pub(super) fn drive_merges(&self) {
        let found = self.with_state(|state| {
            let ids = state.merges.keys().copied();
            let left: BTreeSet<u64> = ids.filter(|id| !state.driven.contains(id)).collect();
            state.driven.extend(&left);
            left
        });
        for id in found.unwrap_or_default() {
            let driver = self.clone();
            self.parts().runtime.spawn(Box::pin(async move {
                if let Err(error) = driver.drive_merge(id).await {
                    tracing::info!(merge = id, %error, "a resumed merge did not commit");
                }
            }));
        }
    }

    /// Drives a merge until it commits or rolls back. An earlier error means that this node is no longer the leader.
    async fn drive_merge(&self, id: u64) -> Result<(), ServerError> {
        let row = |state: &mut LeaderState| state.merges.get(&id).cloned();
        let gone = || ServerError::NotFound(format!("merge {id}"));
        let mut why = ServerError::Timeout { what: "preparing the merge" };
        loop {
            let row = self.with_state(row)?.ok_or_else(gone)?;
            match row.state {
                MergeState::Preparing => {
                    let state = match self.prepare_merge(&row).await {
                        Ok(()) => MergeState::Decided,
                        Err(error) => {
                            why = error;
                            MergeState::Abandoned
                        }
                    };
                    self.decide_merge(id, state).await?;
                }
                MergeState::Decided => return self.commit_merge(&row).await,
                MergeState::Abandoned => {
                    self.roll_back_merge(&row).await?;
                    return Err(why);
                }
            }
        }
    }

    /// Prepares both ranges and waits for every store to confirm. The target goes first because it keeps serving, which
    /// keeps the source frozen as briefly as possible.
    async fn prepare_merge(&self, row: &MergeRow) -> Result<(), ServerError> {
        let runtime = &self.parts().runtime;
        let until = runtime.now() + self.parts().multi.timeout_for(PIN_TIMEOUT, 4);
        let pinned =
            self.request_from_leader(row, MergeStepKind::Pin, Side::Target, Some(until)).await?;
        self.with_state(|state| state.check_measured(row, Side::Target, pinned.size))??;
        self.await_all_stores(row, Side::Target, until).await?;
        let until = runtime.now() + self.parts().multi.timeout_for(FREEZE_TIMEOUT, 4);
        let frozen =
            self.request_from_leader(row, MergeStepKind::Freeze, Side::Source, Some(until)).await?;
        if frozen.descriptor != row.frozen() {
            return Err(ServerError::Invalid(
                "the range changed after the merge was planned".into(),
            ));
        }
        self.with_state(|state| state.check_measured(row, Side::Source, frozen.size))??;
        self.await_all_stores(row, Side::Source, until).await
    }

    /// Waits until every store has applied the prepare command of one side.
    async fn await_all_stores(
        &self,
        row: &MergeRow,
        side: Side,
        until: Duration,
    ) -> Result<(), ServerError> {
        let stores = row.source.replicas.iter().map(|replica| replica.store);
        try_join_all(stores.map(|store| self.await_store(row, side, store, until))).await?;
        Ok(())
    }

    async fn await_store(
        &self,
        row: &MergeRow,
        side: Side,
        store: StoreId,
        until: Duration,
    ) -> Result<(), ServerError> {
        let runtime = &self.parts().runtime;
        loop {
            let left = until.saturating_sub(runtime.now());
            match self.request_from_store(row, MergeStepKind::Ready, side, store, left).await {
                Ok(_) => return Ok(()),
                Err(error) if runtime.now() + PAUSE >= until => return Err(error),
                Err(_) => runtime.sleep(PAUSE).await,
            }
        }
    }

    /// Persists the decision, unless the merge is already decided.
    async fn decide_merge(&self, id: u64, decision: MergeState) -> Result<(), ServerError> {
        let plan = |state: &LeaderState| {
            let row = state.merges.get(&id).filter(|row| row.state == MergeState::Preparing);
            let row = row.map(|row| MergeRow { state: decision, ..row.clone() });
            Ok((row.iter().map(meta_storage::merge).collect(), row))
        };
        let keep = move |state: &mut LeaderState, row: &Option<MergeRow>| {
            row.iter().for_each(|row| drop(state.merges.insert(id, row.clone())));
        };
        self.change(plan, keep).await.map(drop)
    }

    /// Commits the merge on the target, which nothing can prevent any more, and records the result.
    async fn commit_merge(&self, row: &MergeRow) -> Result<(), ServerError> {
        let absorbed = self.request_from_leader(row, MergeStepKind::Absorb, Side::Target, None);
        let now = absorbed.await?.descriptor;
        let plan = |state: &LeaderState| {
            let mut rows =
                vec![meta_storage::delete_merge(row.id), meta_storage::delete_range(row.source.id)];
            let known = state.directory.map().get_by_id(now.id).map(|it| &it.descriptor);
            if known.is_none_or(|known| known.epoch.is_behind(&now.epoch)) {
                rows.push(meta_storage::range(&now));
            }
            Ok((rows, ()))
        };
        let (row, merged) = (row.clone(), now.clone());
        self.change(plan, move |state, ()| state.merged(&row, &merged)).await?;
        self.parts().metrics.merges_done.inc();
        Ok(())
    }

    async fn roll_back_merge(&self, row: &MergeRow) -> Result<(), ServerError> {
        for side in [Side::Source, Side::Target] {
            let range = row.side(side).0;
            let is_gone = self.with_state(|state| {
                let newer = state.directory.map().get(&range.span.start).map(|it| &it.descriptor);
                newer.is_some_and(|newer| {
                    newer.id != range.id && newer.epoch.version > range.epoch.version
                })
            })?;
            // A range that another merge has absorbed needs no rollback.
            if !is_gone {
                self.request_from_leader(row, MergeStepKind::Abandon, side, None).await?;
            }
        }
        let rows = |_: &LeaderState| Ok((vec![meta_storage::delete_merge(row.id)], row.id));
        self.change(rows, |state, id| state.end_merge(*id)).await?;
        self.parts().metrics.merges_abandoned.inc();
        Ok(())
    }

    /// Sends a step to the current leader of one side, and retries until it succeeds. Without a deadline, it retries
    /// for as long as this node is the placement leader.
    async fn request_from_leader(
        &self,
        row: &MergeRow,
        kind: MergeStepKind,
        side: Side,
        until: Option<Duration>,
    ) -> Result<Stepped, ServerError> {
        let runtime = &self.parts().runtime;
        let range = row.side(side).0.id;
        let mut pause = PAUSE;
        loop {
            let left = until.map_or(Duration::MAX, |until| until.saturating_sub(runtime.now()));
            let leader = self.with_state(|state| {
                if !state.merges.contains_key(&row.id) {
                    // Another task has finished the merge.
                    return Err(ServerError::NotFound(format!("merge {}", row.id)));
                }
                let entry = state.directory.map().get_by_id(range);
                Ok(entry.and_then(|entry| entry.leader).map(|leader| leader.store))
            })??;
            let result = match leader {
                Some(store) => self.request_from_store(row, kind, side, store, left).await,
                None => Err(ServerError::NotFound(format!("the leader of range {range}"))),
            };
            let error = match result {
                Ok(now) => return Ok(now),
                Err(error) => error,
            };
            match until {
                Some(until) if !error.is_retryable() || runtime.now() + pause >= until => {
                    return Err(error);
                }
                Some(_) => {}
                None => pause = (pause * 2).min(PAUSE_MAX),
            }
            runtime.sleep(pause).await;
        }
    }

    async fn request_from_store(
        &self,
        row: &MergeRow,
        kind: MergeStepKind,
        side: Side,
        store: StoreId,
        limit: Duration,
    ) -> Result<Stepped, ServerError> {
        let request = row.request(self.cluster().get(), kind, side);
        let call = async {
            let mut client = self.parts().peers.node_client(&self.address(store)?).await?;
            Ok::<_, ServerError>(
                client.merge_step(forwarded(self.cluster(), request)).await?.into_inner(),
            )
        };
        let timed_out = ServerError::Timeout { what: "a merge step" };
        let response = self
            .parts()
            .runtime
            .timeout(limit.min(self.parts().multi.timeout_for(REQUEST_TIMEOUT, 2)), call)
            .await
            .unwrap_or(Err(timed_out))?;
        Ok(Stepped {
            descriptor: RangeDescriptor::decode(response.descriptor)?,
            size: response.size,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::harness::TestNode;

    #[test]
    fn an_automatic_merge_needs_known_sizes_that_are_small_when_measured() {
        let node = TestNode::paused(2, 1);
        for store in 1..=3 {
            node.heartbeat(store, true, &[]);
        }
        let [target, source] = [0, 1].map(|at| node.plan.ranges[at].clone());
        let row = MergeRow { id: 1, state: MergeState::Preparing, target, source };
        let check = |side, size: Option<(u64, u64)>| {
            let size = size.map(|(bytes, rows)| RangeSize { bytes, rows });
            let checked = node.driver.with_state(|state| state.check_measured(&row, side, size));
            checked.unwrap().err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(check(Side::Target, None).contains("not known"));
        let small = Some(RangeSize { bytes: 100, rows: 1 });
        let report = |state: &mut LeaderState| {
            state.set_size(row.target.id, small);
            state.set_size(row.source.id, small);
        };
        node.driver.with_state(report).unwrap();
        assert_eq!(
            check(Side::Target, None),
            "",
            "an older store has reported, and cannot measure"
        );
        let grown = check(Side::Source, Some((20 << 20, 1)));
        assert!(grown.contains("merge threshold"), "a range that had grown was merged");
        assert!(check(Side::Source, Some((100, 1_250_000))).contains("1250001 rows"));
        assert_eq!(check(Side::Source, Some((0, 0))), "");
    }
}
