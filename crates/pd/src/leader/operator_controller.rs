//! The operator controller: executes operators step by step.
//!
//! Each step is computed from the range's current state, until the operator is done, becomes obsolete, or times out.
//! Steps are sent to the range's leader. A lost or repeated step is harmless.

use std::time::Duration;

use cribwork_placement::{
    Decision, IdKind, IndexedView, NON_VOTERS, Operator, PlacementPolicy, RangeView, Step,
};
use cribwork_proto::cribwork::admin::{
    ChangeReplicasRequest, NewLearner, SnapshotOnItsWay, TransferRangeLeaderRequest,
};
use cribwork_rpc::ServerError;
use cribwork_types::{RangeId, ReplicaId, RuntimeExt, StoreId};

use super::PlacementDriver;
use super::forward::forwarded;
use super::state::{HistoryRecord, LeaderState, RunningOperator};

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a replica change. Shorter than the time after which a learner without an operator is removed, so that a
/// learner is never removed just before its promotion.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout of a replica change whose new replica keeps receiving data, but whose snapshot gets no further: it waits for
/// its turn, or starts over again and again.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);
/// Timeout of one step, which may have to wait for a learner to catch up.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of failed steps per operator.
const FAILURES_MAX: u32 = 5;
/// How long the schedulers skip a range after one of its operators has ended.
const COOL_DOWN: Duration = Duration::from_secs(2);
/// The cool-down after a failed merge.
const MERGE_COOL_DOWN: Duration = Duration::from_secs(30);
/// Delay from a step to the next scheduling pass: enough for the leader's report to arrive.
const SOON: Duration = Duration::from_millis(50);

/// A conf change without content, which the leader answers once its learners have caught up.
const AWAIT_LEARNERS: Step = Step::ChangeMembers { promote: Vec::new(), remove: Vec::new() };

/// A step to be sent to a node.
pub(super) struct StepRequest {
    operator: Operator,
    step: Step,
    /// The range that takes the step.
    range: RangeId,
    /// The store of the range's leader.
    leader: StoreId,
    replica: Option<(StoreId, ReplicaId)>,
}

impl RunningOperator {
    pub(super) fn new(
        operator: Operator,
        stores: Vec<StoreId>,
        scheduler: &'static str,
        now: Duration,
    ) -> Self {
        let limit = match operator {
            Operator::TransferLeader { .. } => TRANSFER_TIMEOUT,
            Operator::ChangeReplicas { .. } | Operator::Merge { .. } => CHANGE_TIMEOUT,
        };
        Self {
            operator,
            stores,
            scheduler,
            deadline: now + limit,
            deadline_max: now + SNAPSHOT_TIMEOUT,
            snapshot_bytes: 0,
            replica: None,
            step_in_flight: false,
            failures: 0,
            last_step: String::new(),
            snapshot_progress: String::new(),
        }
    }

    fn next_step(&self, view: &IndexedView, range: &RangeView, policy: &PlacementPolicy) -> Step {
        match view.next_step(&self.operator, range, policy) {
            step if self.scheduler != NON_VOTERS => step,
            _ if !view.adds_non_voter(&self.operator, policy) => {
                Step::Abort { why: "its rule or its voters have changed".to_owned() }
            }
            // The operator counts against the limits until its snapshot has arrived.
            Step::Done => AWAIT_LEARNERS,
            step => step,
        }
    }

    /// Records that the last step succeeded, or is waiting for the new replica's data. Waiting is not a failure, and
    /// extends the deadline up to [`SNAPSHOT_TIMEOUT`] after the snapshot last got further.
    fn on_progress(&mut self, snapshot: Option<&SnapshotOnItsWay>, now: Duration) {
        self.snapshot_progress.clear();
        if let Some(&SnapshotOnItsWay { sent_bytes, total_bytes }) = snapshot {
            let (sent, total) = (sent_bytes >> 20, total_bytes >> 20);
            self.snapshot_progress = match sent_bytes {
                // Its snapshot waits for its turn, or it catches up from the log.
                0 => "; waiting for the replica's data".to_owned(),
                _ => format!("; sending a snapshot: {sent} MiB of about {total} MiB"),
            };
            if sent_bytes > self.snapshot_bytes {
                (self.snapshot_bytes, self.deadline_max) = (sent_bytes, now + SNAPSHOT_TIMEOUT);
            }
            self.failures = 0;
            self.deadline = (now + CHANGE_TIMEOUT).min(self.deadline_max);
        }
    }
}

impl LeaderState {
    /// Computes the next step of each operator. With `only_new`, operators that have already had a step are skipped.
    pub(super) fn advance(
        &mut self,
        view: &IndexedView,
        policy: &PlacementPolicy,
        now: Duration,
        wall_ms: u64,
        only_new: bool,
    ) -> Vec<StepRequest> {
        let mut requests = Vec::new();
        for mut running in std::mem::take(&mut self.operators) {
            if now >= running.deadline {
                let last = running.last_step.clone();
                self.end(&running, format!("cancelled: timed out; {last}"), now, wall_ms);
                continue;
            }
            if running.step_in_flight || (only_new && !running.last_step.is_empty()) {
                self.operators.push(running);
                continue;
            }
            let range = match running.operator.range() {
                RangeId::PLACEMENT => self.group.as_ref(),
                range => view.range(range),
            };
            let Some(range) = range else {
                let how = match running.operator {
                    Operator::Merge { .. } => "done",
                    _ => "cancelled: the range no longer exists",
                };
                self.end(&running, how.to_owned(), now, wall_ms);
                continue;
            };
            let target = view.step_target(&running.operator).unwrap_or(range);
            match (running.next_step(view, range, policy), target.leader) {
                (Step::Done, _) => self.end(&running, "done".to_owned(), now, wall_ms),
                (Step::Abort { why }, _) => {
                    self.end(&running, format!("cancelled: {why}"), now, wall_ms);
                }
                (Step::Wait { why }, _) => {
                    running.last_step = why;
                    self.operators.push(running);
                }
                (step, leader) => {
                    running.last_step = describe(&step) + &running.snapshot_progress;
                    // Only a leader can execute a step.
                    if let Some(leader) = leader {
                        running.step_in_flight = true;
                        let (operator, replica) = (running.operator, running.replica);
                        requests.push(StepRequest {
                            operator,
                            step,
                            range: target.descriptor.id,
                            leader: leader.store,
                            replica,
                        });
                    }
                    self.operators.push(running);
                }
            }
        }
        requests
    }

    /// Ends an operator and starts the cool-down of its ranges.
    fn end(&mut self, running: &RunningOperator, how: String, now: Duration, wall_ms: u64) {
        for range in running.operator.ranges() {
            self.cool_downs.insert(range, now + COOL_DOWN);
        }
        self.record_result(running, &how, wall_ms);
    }

    /// Records an operator's result in the history.
    pub(super) fn record_result(&mut self, running: &RunningOperator, how: &str, wall_ms: u64) {
        let range = running.operator.range();
        let decision = Decision {
            subject: range,
            scheduler: running.scheduler,
            operator: None,
            chosen: None,
            candidates: Vec::new(),
            summary: format!("range {range}: {how}"),
        };
        let (operator, stores) = (Some(running.operator), running.stores.clone());
        self.record_history(HistoryRecord { at_ms: wall_ms, decision, operator, stores });
    }

    fn on_step_result(
        &mut self,
        step_request: &StepRequest,
        result: &Result<Option<SnapshotOnItsWay>, ServerError>,
        at: (Duration, u64),
    ) {
        let (now, wall_ms) = at;
        let running = self.operators.iter_mut();
        let Some(index) = running.into_iter().position(|it| it.operator == step_request.operator)
        else {
            return;
        };
        let running = &mut self.operators[index];
        running.step_in_flight = false;
        if let Ok(snapshot) = result {
            running.on_progress(snapshot.as_ref(), now);
        }
        let failed = result.as_ref().err().map(|error| format!("{}: {error}", running.last_step));
        if let Some(why) = &failed {
            running.failures += 1;
            running.last_step.clone_from(why);
        }
        let is_transfer = matches!(running.operator, Operator::TransferLeader { .. });
        let is_merge = matches!(step_request.step, Step::Merge { .. });
        let failures_allowed = if is_transfer || is_merge { 0 } else { FAILURES_MAX };
        let has_caught_up = step_request.step == AWAIT_LEARNERS && matches!(result, Ok(None));
        let how = match failed {
            None if is_transfer || is_merge || has_caught_up => Some("done".to_owned()),
            Some(why) if running.failures > failures_allowed => Some(format!("cancelled: {why}")),
            _ => None,
        };
        if let Some(how) = how {
            let running = self.operators.remove(index);
            self.end(&running, how, now, wall_ms);
            if is_merge && result.is_err() {
                // Each attempt freezes a range briefly.
                let until = now + MERGE_COOL_DOWN;
                self.cool_downs.extend(running.operator.ranges().map(|range| (range, until)));
            }
        } else if result.is_ok() {
            self.schedule_soon(now);
        }
    }

    /// Brings the next scheduling pass forward, after an event that an operator may be waiting for.
    pub(super) fn schedule_soon(&mut self, now: Duration) {
        self.schedule_at = self.schedule_at.min(now + SOON);
    }
}

fn describe(step: &Step) -> String {
    let ids =
        |ids: &[ReplicaId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match step {
        _ if *step == AWAIT_LEARNERS => "wait for the non-voter to catch up".to_owned(),
        Step::TransferLeader { to } => format!("transfer leadership to store {to}"),
        Step::AddLearner { store } => format!("add a learner on store {store}"),
        Step::ChangeMembers { promote, remove } if remove.is_empty() => {
            format!("promote replica {} to voter", ids(promote))
        }
        Step::ChangeMembers { promote, remove } if promote.is_empty() => {
            format!("remove replica {}", ids(remove))
        }
        Step::ChangeMembers { promote, remove } => {
            format!("promote replica {} to voter and remove {}", ids(promote), ids(remove))
        }
        Step::Merge { into } => format!("merge into range {into}"),
        Step::Wait { why } | Step::Abort { why } => why.clone(),
        Step::Done => "done".to_owned(),
    }
}

impl PlacementDriver {
    /// Sends a step to the leader's node at once. Transfers are repeated in that node's next heartbeat response.
    pub(super) fn dispatch(&self, step_request: StepRequest) {
        let driver = self.clone();
        let is_transfer = matches!(step_request.step, Step::TransferLeader { .. });
        let metrics = &self.parts().metrics;
        match is_transfer {
            true => metrics.transfers_started.inc(),
            false => metrics.changes_started.inc(),
        };
        self.parts().runtime.spawn(Box::pin(async move {
            let runtime = &driver.parts().runtime;
            let result = runtime.timeout(STEP_TIMEOUT, driver.execute_step(&step_request)).await;
            let timed_out = Err(ServerError::Timeout { what: "an operator step" });
            let result = result.unwrap_or(timed_out);
            if let Err(error) = &result {
                let metrics = &driver.parts().metrics;
                match is_transfer {
                    true => metrics.transfers_failed.inc(),
                    false => metrics.changes_failed.inc(),
                };
                let (range, step) = (step_request.operator.range(), describe(&step_request.step));
                tracing::info!(%range, step, %error, "an operator step failed");
            }
            let at = (runtime.now(), runtime.wall_ms());
            // An error means that this node is no longer the placement leader.
            let _ = driver.with_state(|state| state.on_step_result(&step_request, &result, at));
        }));
    }

    /// Executes one step. Returns the progress of a new replica's snapshot if the step has to wait for it.
    async fn execute_step(
        &self,
        step_request: &StepRequest,
    ) -> Result<Option<SnapshotOnItsWay>, ServerError> {
        let range = step_request.range;
        let (cluster_id, range_id) = (self.cluster().get(), range.get());
        let mut request = ChangeReplicasRequest { cluster_id, range_id, ..Default::default() };
        match &step_request.step {
            Step::TransferLeader { to } => {
                return self.request_transfer(range, step_request.leader, *to).await.map(|()| None);
            }
            Step::AddLearner { store } => {
                let replica = self.replica_id(step_request, *store).await?.get();
                request.add_learner = Some(NewLearner { replica, store: store.get() });
            }
            Step::ChangeMembers { promote, remove } => {
                request.promote = promote.iter().map(|id| id.get()).collect();
                request.remove = remove.iter().map(|id| id.get()).collect();
            }
            Step::Merge { into } => return self.merge_now(range, *into).await.map(|()| None),
            Step::Wait { .. } | Step::Done | Step::Abort { .. } => return Ok(None),
        }
        let mut client =
            self.parts().peers.node_client(&self.address(step_request.leader)?).await?;
        Ok(client.change_replicas(forwarded(self.cluster(), request)).await?.into_inner().snapshot)
    }

    /// The id of an operator's new replica on `store`. All attempts use the same id, so that a retry finds the existing
    /// replica instead of creating a second one.
    async fn replica_id(
        &self,
        step_request: &StepRequest,
        store: StoreId,
    ) -> Result<ReplicaId, ServerError> {
        if let Some((_, id)) = step_request.replica.filter(|(at, _)| *at == store) {
            return Ok(id);
        }
        let id = ReplicaId(self.reserve_ids(IdKind::Replica, 1).await?);
        self.with_state(|state| {
            let mut running = state.operators.iter_mut();
            if let Some(running) = running.find(|it| it.operator == step_request.operator) {
                running.replica = Some((store, id));
            }
        })?;
        Ok(id)
    }

    pub(super) fn address(&self, store: StoreId) -> Result<String, ServerError> {
        let unknown = || ServerError::NotFound(format!("store {store}"));
        Ok(self.parts().addresses.get(store).ok_or_else(unknown)?.address)
    }

    /// Asks `from` to transfer the leadership of `range` to `to`.
    pub(crate) async fn request_transfer(
        &self,
        range: RangeId,
        from: StoreId,
        to: StoreId,
    ) -> Result<(), ServerError> {
        let mut client = self.parts().peers.node_client(&self.address(from)?).await?;
        let cluster_id = self.cluster().get();
        let (range_id, to_store) = (range.get(), to.get());
        let request = TransferRangeLeaderRequest { cluster_id, range_id, to_store };
        client.transfer_range_leader(forwarded(self.cluster(), request)).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_in_progress_extends_the_deadline() {
        let (range, add, remove) = (RangeId(1), Some(StoreId(2)), None);
        let operator = Operator::ChangeReplicas { range, add, remove };
        let mut running = RunningOperator::new(operator, Vec::new(), "repair", Duration::ZERO);
        let snapshot = SnapshotOnItsWay { sent_bytes: 3 << 20, total_bytes: 9 << 20 };
        let mut now = Duration::ZERO;
        while now < running.deadline {
            now = running.deadline.min(now + STEP_TIMEOUT);
            running.failures = 1;
            running.on_progress(Some(&snapshot), now);
            assert_eq!(running.failures, 0);
        }
        assert_eq!(now, STEP_TIMEOUT + SNAPSHOT_TIMEOUT, "but no longer than this");
        assert!(
            running.snapshot_progress.contains("3 MiB of about 9 MiB"),
            "{}",
            running.snapshot_progress
        );
        running.on_progress(Some(&SnapshotOnItsWay { sent_bytes: 4 << 20, ..snapshot }), now);
        assert_eq!(running.deadline, now + CHANGE_TIMEOUT, "unless it gets further");
        running.on_progress(None, now);
        assert_eq!(running.snapshot_progress, "");
    }
}
