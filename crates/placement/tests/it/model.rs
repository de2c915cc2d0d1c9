//! A model cluster that executes operators step by step, and checks invariants after each step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::{
    ClusterView, Decision, ExtraPolicy, HEAL, IndexedView, Operator, PlacementPolicy, REPAIR,
    RangeView, Rules, SlowDisks, Step, StoreState, StoreView, next_step,
};
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    StoreId, key,
};

/// Time that a round takes, milliseconds.
pub(crate) const ROUND_MS: u64 = 500;
/// Rounds after which an operator times out.
const PATIENCE: u32 = 60;
const SETTLE_ROUNDS_MAX: u32 = 2_000;

/// The outcome of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// The step has no effect yet.
    Slow,
    /// A conf change stays in the joint configuration until the next round.
    Joint,
}

struct Running {
    operator: Operator,
    rounds: u32,
}

/// The cluster.
pub(crate) struct Model {
    pub(crate) view: ClusterView,
    pub(crate) policy: PlacementPolicy,
    pub(crate) extra: ExtraPolicy,
    pub(crate) rules: Arc<Rules>,
    /// How long the schedulers skip a range after its operator is done.
    pub(crate) cool_down_ms: u64,
    cool_downs: BTreeMap<RangeId, u64>,
    running: Vec<Running>,
    /// The operator whose step is being carried out.
    stepping: Option<Operator>,
    /// Ranges whose latest operator began above the replication factor, or replaces an inconsistent replica.
    shrinking: BTreeSet<RangeId>,
    next_replica: u64,
    slow_disks: SlowDisks,
    pub(crate) now_ms: u64,
}

/// What happened in a round.
#[derive(Default)]
pub(crate) struct Round {
    pub(crate) steps: Vec<(RangeId, String)>,
    pub(crate) decisions: Vec<Decision>,
}

/// Stores 1 to `n`, all in service.
pub(crate) fn stores(n: u64) -> Vec<StoreView> {
    (1..=n).map(|id| StoreView { id: StoreId(id), ..StoreView::default() }).collect()
}

/// A range with a voter on each of `stores`; replica ids are 1000 times the range plus the store.
pub(crate) fn range(id: u64, stores: &[u64], leader: u64) -> RangeView {
    let replica = |store: &u64| ReplicaDescriptor {
        id: ReplicaId(1000 * id + store),
        store: StoreId(*store),
        role: ReplicaRole::Voter,
    };
    let descriptor = RangeDescriptor {
        id: RangeId(id),
        span: KeyRange {
            start: Bytes::from(key::encode(&id.to_be_bytes()[6..])),
            end: Bytes::new(),
        },
        epoch: RangeEpoch::INITIAL,
        replicas: stores.iter().map(replica).collect(),
    };
    let leader = descriptor.replica_on(StoreId(leader));
    RangeView { descriptor: Arc::new(descriptor), leader, term: 1, ..RangeView::default() }
}

impl Model {
    pub(crate) fn new(stores: Vec<StoreView>, ranges: Vec<RangeView>) -> Self {
        let view = ClusterView { stores, ranges, ..ClusterView::default() };
        // Merges are off unless a test enables them, and then need only a short wait.
        let policy =
            PlacementPolicy { merge_below_bytes: 0, merge_after_ms: 0, ..Default::default() };
        let mut model = Self {
            view,
            policy,
            extra: ExtraPolicy::default(),
            rules: Arc::default(),
            cool_down_ms: 0,
            cool_downs: BTreeMap::new(),
            running: Vec::new(),
            stepping: None,
            shrinking: BTreeSet::new(),
            next_replica: 1_000_000,
            slow_disks: SlowDisks::default(),
            now_ms: 0,
        };
        model.tile();
        model
    }

    /// Each range ends where the next one begins, and the last one with the last key.
    pub(crate) fn tile(&mut self) {
        let spans = |range: &RangeView| range.descriptor.span.start.clone();
        let starts: BTreeSet<Bytes> = self.view.ranges.iter().map(spans).collect();
        for range in &mut self.view.ranges {
            let start = range.descriptor.span.start.clone();
            let end = starts.range((Bound::Excluded(start), Bound::Unbounded)).next();
            Arc::make_mut(&mut range.descriptor).span.end = end.cloned().unwrap_or_default();
        }
    }

    pub(crate) fn is_live(&self, store: StoreId) -> bool {
        self.view.store(store).is_some_and(|store| store.is_live(&self.policy))
    }

    pub(crate) fn store_mut(&mut self, id: u64) -> &mut StoreView {
        let stores = self.view.stores.iter_mut();
        stores.into_iter().find(|store| store.id == StoreId(id)).expect("a store of this id")
    }

    pub(crate) fn range_mut(&mut self, id: RangeId) -> &mut RangeView {
        let ranges = self.view.ranges.iter_mut();
        ranges.into_iter().find(|range| range.descriptor.id == id).expect("a range of this id")
    }

    /// Advances time, and with it the heartbeat age of stores that are down.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        for store in &mut self.view.stores {
            if matches!(store.state, StoreState::Down) || store.heartbeat_age_ms > 0 {
                store.heartbeat_age_ms += ms;
            }
        }
        for range in &mut self.view.ranges {
            range.unchanged_ms += ms;
            range.uncut_ms += ms;
        }
    }

    /// Detects slow disks, as the placement driver does before each scheduling pass.
    pub(crate) fn update_slow_disks(&mut self) {
        let now = Duration::from_millis(self.now_ms);
        self.slow_disks.update(&mut self.view.stores, &self.policy, now);
    }

    /// Stops a store's heartbeats. It may already be draining or decommissioning.
    pub(crate) fn kill(&mut self, id: u64) {
        let store = self.store_mut(id);
        store.heartbeat_age_ms = store.heartbeat_age_ms.max(1);
        if store.state == StoreState::Up {
            store.state = StoreState::Down;
        }
    }

    pub(crate) fn revive(&mut self, id: u64) {
        let store = self.store_mut(id);
        store.heartbeat_age_ms = 0;
        if store.state == StoreState::Down {
            store.state = StoreState::Up;
        }
    }

    /// Ranges with a live quorum elect leaders on live stores.
    pub(crate) fn elect(&mut self) {
        let live: Vec<StoreId> =
            self.view.stores.iter().map(|store| store.id).filter(|id| self.is_live(*id)).collect();
        let is_live = |store: &StoreId| live.contains(store);
        for range in &mut self.view.ranges {
            let voters: Vec<_> = range.descriptor.voters().collect();
            let up: Vec<_> = voters.iter().filter(|voter| is_live(&voter.store)).collect();
            if up.len() <= voters.len() / 2 {
                range.leader = None;
            } else if !range.leader.is_some_and(|leader| is_live(&leader.store)) {
                range.leader = up.first().map(|voter| **voter);
                range.term += 1;
            }
        }
    }

    pub(crate) fn indexed(&self) -> IndexedView {
        let mut view = IndexedView::new(&self.view, &self.policy, self.extra);
        if !self.rules.all().is_empty() {
            view.set_rules(&self.rules);
            view.prepare(&self.policy);
        }
        view
    }

    /// The next step of an operator on `range`, after the range that takes it.
    fn next_step(&self, operator: &Operator, range: &RangeView) -> (RangeId, Step) {
        if self.rules.all().is_empty() {
            return (operator.range(), next_step(operator, range, &self.view, &self.policy));
        }
        let view = self.indexed();
        let target = view.step_target(operator).unwrap_or(range).descriptor.id;
        (target, view.next_step(operator, range, &self.policy))
    }

    fn voters_wanted(&self, id: RangeId) -> usize {
        let range = &self.view.range(id).unwrap().descriptor;
        self.rules.voters_wanted(range, self.policy.replication_factor.get())
    }

    /// One round: time advances, leaders are elected, every operator takes a step, and the schedulers run once.
    pub(crate) fn round(&mut self, outcome: &mut dyn FnMut() -> Outcome) -> Round {
        let steps = self.steps(outcome);
        self.update_slow_disks();
        let decisions = self.indexed().schedule(&self.policy, &BTreeSet::new());
        self.start(&decisions);
        Round { steps, decisions }
    }

    /// Runs rounds until nothing is left to do, and returns all decisions.
    pub(crate) fn settle(&mut self) -> Vec<Decision> {
        let mut decisions = Vec::new();
        for _ in 0..SETTLE_ROUNDS_MAX {
            decisions.extend(self.round(&mut || Outcome::Done).decisions);
            if self.is_idle() && self.view.recently_moved.is_empty() {
                return decisions;
            }
        }
        let last: Vec<_> = decisions.iter().rev().take(12).map(|it| &it.summary).collect();
        panic!("does not settle: {last:#?}");
    }

    /// The number of replicas on each store.
    pub(crate) fn held(&self) -> Vec<u64> {
        let on = |store: &StoreView| {
            let ranges = self.view.ranges.iter();
            ranges.filter(|it| it.descriptor.replica_on(store.id).is_some()).count() as u64
        };
        self.view.stores.iter().map(on).collect()
    }

    /// A round without the schedulers.
    pub(crate) fn steps(&mut self, outcome: &mut dyn FnMut() -> Outcome) -> Vec<(RangeId, String)> {
        self.pass(ROUND_MS);
        self.end_joint();
        self.elect();
        self.count_leaders();
        let mut steps = Vec::new();
        self.view.recently_moved.clear();
        for mut running in std::mem::take(&mut self.running) {
            let id = running.operator.range();
            let Some(range) = self.view.range(id) else {
                assert!(
                    matches!(running.operator, Operator::Merge { .. }),
                    "only its merge ends it"
                );
                continue;
            };
            let (target, step) = self.next_step(&running.operator, range);
            let text = describe(&step);
            running.rounds += 1;
            match (&step, outcome()) {
                (Step::Done, _) => _ = self.cool_downs.insert(id, self.now_ms + self.cool_down_ms),
                (Step::Abort { .. }, _) => {
                    self.view.recently_moved.extend(running.operator.ranges());
                    steps.push((id, text));
                }
                _ if running.rounds > PATIENCE => {
                    self.view.recently_moved.extend(running.operator.ranges());
                    steps.push((id, "timed out".to_owned()));
                }
                (Step::Wait { .. }, _) | (_, Outcome::Slow) => self.running.push(running),
                (_, outcome) => {
                    self.stepping = Some(running.operator);
                    self.execute(target, &step, outcome == Outcome::Joint);
                    self.stepping = None;
                    steps.push((id, text));
                    self.running.push(running);
                }
            }
        }
        self.cool_downs.retain(|_, until| *until > self.now_ms);
        self.view.recently_moved.extend(self.cool_downs.keys());
        self.view.operators = self.running.iter().map(|running| running.operator).collect();
        steps
    }

    /// Starts the operators of these decisions.
    pub(crate) fn start(&mut self, decisions: &[Decision]) {
        decisions.iter().for_each(|decision| self.note_decision(decision));
        for operator in decisions.iter().filter_map(|decision| decision.operator) {
            let mut busy = self.view.operators.iter().flat_map(Operator::ranges);
            assert!(!busy.any(|it| operator.ranges().any(|range| range == it)), "{operator:?}");
            self.running.push(Running { operator, rounds: 0 });
            self.view.operators.push(operator);
        }
        self.check_bounds();
    }

    /// Only repair and heal change the replicas of a range with a silent voter.
    fn note_decision(&mut self, decision: &Decision) {
        let Some(Operator::ChangeReplicas { range, .. }) = decision.operator else { return };
        let voters: Vec<_> = self.view.range(range).unwrap().descriptor.voters().collect();
        let all_answer = voters.iter().all(|voter| self.is_live(voter.store));
        assert!(all_answer || [REPAIR, HEAL].contains(&decision.scheduler), "{decision:?}");
        match voters.len() > self.voters_wanted(range) || decision.scheduler == HEAL {
            true => self.shrinking.insert(range),
            false => self.shrinking.remove(&range),
        };
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    fn count_leaders(&mut self) {
        let mut led: BTreeMap<StoreId, u64> = BTreeMap::new();
        for leader in self.view.ranges.iter().filter_map(|range| range.leader) {
            *led.entry(leader.store).or_default() += 1;
        }
        for store in &mut self.view.stores {
            store.leaders = led.get(&store.id).copied().unwrap_or_default();
        }
    }

    /// Executes a step at once, or its first half if the configuration is to stay joint.
    pub(crate) fn execute(&mut self, id: RangeId, step: &Step, joint: bool) {
        if let Step::Merge { into } = step {
            return self.merge(id, *into);
        }
        let before = self.view.range(id).unwrap().descriptor.clone();
        self.next_replica += 1;
        let new = ReplicaId(self.next_replica);
        let range = self.range_mut(id);
        let descriptor = Arc::make_mut(&mut range.descriptor);
        range.unchanged_ms = 0;
        match step {
            Step::TransferLeader { to } => {
                range.leader = descriptor.replica_on(*to);
                range.term += 1;
            }
            Step::AddLearner { store } => {
                let (store, role) = (*store, ReplicaRole::Learner);
                descriptor.replicas.push(ReplicaDescriptor { id: new, store, role });
                descriptor.epoch.conf_ver += 1;
            }
            Step::ChangeMembers { promote, remove } => {
                let leader = range.leader.expect("only a leader changes members").id;
                assert!(!remove.contains(&leader), "a leader that removes itself");
                for replica in &mut descriptor.replicas {
                    if promote.contains(&replica.id) {
                        replica.role = ReplicaRole::Incoming;
                    }
                    if remove.contains(&replica.id) && replica.role == ReplicaRole::Voter {
                        replica.role = ReplicaRole::Outgoing;
                    }
                }
                let learner = |it: &ReplicaDescriptor| it.role == ReplicaRole::Learner;
                descriptor.replicas.retain(|it| !(learner(it) && remove.contains(&it.id)));
                descriptor.epoch.conf_ver += 1;
            }
            Step::Merge { .. } => unreachable!("no change of one range"),
            Step::Wait { .. } | Step::Done | Step::Abort { .. } => unreachable!("nothing to do"),
        }
        if !joint {
            self.end_joint();
        }
        self.check_range(id);
        self.check_availability(&before);
    }

    /// How many more stores may fail before a range with these voters loses its quorum.
    fn tolerance(&self, voters: &BTreeSet<StoreId>) -> i64 {
        let live = voters.iter().filter(|store| self.is_live(**store)).count();
        live as i64 - (voters.len() / 2 + 1) as i64
    }

    /// After every step a range survives as many store failures as before, and if it gained voters, it survives the
    /// failure of any new one. Only what a user asked for is exempt: a lower replication factor, the replacement of an
    /// inconsistent replica, or moving a range that has a single voter.
    fn check_availability(&self, before: &RangeDescriptor) {
        let stores = |range: &RangeDescriptor| -> BTreeSet<StoreId> {
            let stay = range.voters().filter(|voter| voter.role != ReplicaRole::Outgoing);
            stay.map(|voter| voter.store).collect()
        };
        let after = &self.view.range(before.id).unwrap().descriptor;
        let (old, new) = (stores(before), stores(after));
        let factor = self.voters_wanted(before.id);
        let operator = self.stepping.filter(|operator| operator.range() == before.id);
        let asked_for = match operator {
            Some(Operator::ChangeReplicas { add: None, .. }) => self.shrinking.contains(&before.id),
            Some(Operator::ChangeReplicas { remove: Some(_), .. } | Operator::Merge { .. }) => {
                old.len().min(new.len()) == 1 || old.len() > factor
            }
            Some(_) => false,
            // A test drives the steps itself, as an operator that a user ordered would.
            None => true,
        };
        if asked_for {
            return;
        }
        let (was, is) = (self.tolerance(&old), self.tolerance(&new));
        assert!(is >= was, "survives {is} failures after {was}: {before:?} became {after:?}");
        // A move may promote before it removes; the new store then takes over the role of the old one.
        let moves = matches!(operator, Some(Operator::ChangeReplicas { remove: Some(_), .. }));
        assert!(new.len() <= old.len() || is > 0 || moves, "a new store can stop it: {after:?}");
    }

    /// Merges a range into its left neighbour in one step, and checks the preconditions on both.
    fn merge(&mut self, id: RangeId, into: RangeId) {
        let place = self.view.ranges.iter().position(|range| range.descriptor.id == id);
        let source = self.view.ranges.remove(place.expect("a range of this id"));
        let stores = |range: &RangeView| -> BTreeSet<StoreId> {
            range.descriptor.replicas.iter().map(|replica| replica.store).collect()
        };
        for range in [&source, self.view.range(into).unwrap()] {
            let votes = |replica: &ReplicaDescriptor| replica.role == ReplicaRole::Voter;
            assert!(range.leader.is_some() && range.descriptor.replicas.iter().all(votes));
            assert!(stores(range).into_iter().all(|store| self.is_live(store)), "{range:?}");
        }
        let target = self.range_mut(into);
        assert_eq!(stores(target), stores(&source));
        assert_eq!(target.descriptor.span.end, source.descriptor.span.start);
        let descriptor = Arc::make_mut(&mut target.descriptor);
        descriptor.span.end = source.descriptor.span.end.clone();
        let version = descriptor.epoch.version.max(source.descriptor.epoch.version);
        descriptor.epoch.version = version + 1;
        target.size_bytes += source.size_bytes;
        target.load += source.load;
        target.unchanged_ms = 0;
        self.check_range(into);
        self.check_tiles();
    }

    /// Checks that the ranges cover the keyspace from the first start key, without overlap.
    fn check_tiles(&self) {
        let mut spans: Vec<_> = self.view.ranges.iter().map(|it| &it.descriptor.span).collect();
        spans.sort_by_key(|span| &span.start);
        let next = spans.iter().skip(1).map(|span| &span.start);
        for (span, next) in spans.iter().zip(next) {
            assert_eq!(span.end, *next, "there is a gap, or ranges overlap");
        }
        assert!(spans.last().is_some_and(|last| last.end.is_empty()));
    }

    /// Leaders leave their joint configurations.
    fn end_joint(&mut self) {
        for range in self.view.ranges.iter_mut().filter(|range| range.descriptor.is_joint()) {
            let descriptor = Arc::make_mut(&mut range.descriptor);
            descriptor.replicas.retain(|replica| replica.role != ReplicaRole::Outgoing);
            for replica in &mut descriptor.replicas {
                if replica.role == ReplicaRole::Incoming {
                    replica.role = ReplicaRole::Voter;
                }
            }
            descriptor.epoch.conf_ver += 1;
            range.unchanged_ms = 0;
        }
    }

    /// Checks a range's invariants after a step of an operator.
    fn check_range(&self, id: RangeId) {
        let range = self.view.range(id).unwrap();
        let descriptor = &range.descriptor;
        let mut stores: Vec<_> = descriptor.replicas.iter().map(|it| it.store).collect();
        stores.sort_unstable();
        stores.dedup();
        assert_eq!(stores.len(), descriptor.replicas.len(), "two replicas on a store: {range:?}");
        // Steps need a leader, so a quorum was live before this one.
        for gone in [ReplicaRole::Incoming, ReplicaRole::Outgoing] {
            let voters: Vec<_> = descriptor.voters().filter(|voter| voter.role != gone).collect();
            let live = voters.iter().filter(|voter| self.is_live(voter.store)).count();
            assert!(live > voters.len() / 2, "range {id} has lost its quorum: {range:?}");
        }
        let leader = range.leader.expect("it had one before the step");
        let leads = descriptor.replica(leader.id).is_some_and(|replica| replica.role.votes());
        assert!(leads, "the leader of range {id} is no voter: {range:?}");
    }

    fn check_bounds(&self) {
        let mut changes: BTreeMap<StoreId, usize> = BTreeMap::new();
        let replicas = self.view.operators.iter();
        let replicas = replicas.filter(|it| matches!(it, Operator::ChangeReplicas { .. }));
        assert!(replicas.clone().count() <= self.policy.replica_changes_max);
        // A store that is being emptied may lose any number of replicas at once.
        let target = |operator: &Operator| match operator {
            Operator::ChangeReplicas { add, .. } => *add,
            _ => None,
        };
        for store in replicas.filter_map(target).filter(|store| self.is_live(*store)) {
            *changes.entry(store).or_default() += 1;
        }
        let merges = self.view.operators.iter().filter(|it| matches!(it, Operator::Merge { .. }));
        assert!(merges.count() <= self.policy.merges_max);
        // A store that has come back may be over its limit because of operators that started earlier.
        let most = changes.values().max().copied().unwrap_or_default();
        assert!(most <= 2 * self.policy.replica_changes_per_store_max, "{changes:?}");
    }
}

/// Describes a step.
pub(crate) fn describe(step: &Step) -> String {
    let ids = |ids: &[ReplicaId]| ids.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",");
    match step {
        Step::TransferLeader { to } => format!("leader to store {to}"),
        Step::AddLearner { store } => format!("learner on store {store}"),
        Step::ChangeMembers { promote, remove } => match (promote.is_empty(), remove.is_empty()) {
            (false, false) => format!("promote replica {}, remove {}", ids(promote), ids(remove)),
            (false, true) => format!("promote replica {}", ids(promote)),
            (true, _) => format!("remove replica {}", ids(remove)),
        },
        Step::Merge { into } => format!("absorbed by range {into}"),
        Step::Wait { why } => format!("waits: {why}"),
        Step::Done => "done".to_owned(),
        Step::Abort { why } => format!("cancelled: {why}"),
    }
}
