//! The part of a node's report that `cribwork can-stop` needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::monitor::{StopCheck, VoterSet};
use cribwork_types::{RangeDescriptor, ReplicaRole};
use cribwork_workers::scan;

use crate::monitor::caught_up;
use crate::state::NodeState;

/// How long a node counts as waiting to stop. The command repeats its announcement with each survey.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of voter sets in one report: about 2 MiB.
const VOTER_SETS_MAX: usize = 64 * 1024;

/// Returns `None` if the node is not a member of a cluster.
pub(crate) async fn stop_check(node: &Arc<NodeState>) -> Option<StopCheck> {
    let behind = caught_up(node).await.err().unwrap_or_default();
    let replicas = node.running().ok()?.multi.replicas();
    let mut voter_sets = scan(&*node.runtime, replicas.len(), move || {
        voter_sets(replicas.iter().filter(|it| it.is_initialised()).map(|it| it.descriptor()))
    })
    .await;
    let truncated = voter_sets.len() > VOTER_SETS_MAX;
    voter_sets.truncate(VOTER_SETS_MAX);
    let (now, announced) = (node.runtime.now(), *node.monitor.stop_wanted_at.lock());
    Some(StopCheck {
        behind,
        uptime_ms: now.saturating_sub(node.inspect.started_at).as_millis() as u64,
        waits_to_stop: announced.is_some_and(|at| now < at + ANNOUNCEMENT_LIFETIME),
        voter_sets,
        truncated,
    })
}

/// Groups ranges by the stores of their voters. A range in joint consensus needs two quorums, so it is in two sets.
fn voter_sets(ranges: impl Iterator<Item = Arc<RangeDescriptor>>) -> Vec<VoterSet> {
    let mut sets = BTreeMap::new();
    for range in ranges {
        for excluded in [ReplicaRole::Incoming, ReplicaRole::Outgoing] {
            let voters = range.voters().filter(|voter| voter.role != excluded);
            let mut stores: Vec<u64> = voters.map(|voter| voter.store.get()).collect();
            stores.sort_unstable();
            let lowest = sets.entry(stores).or_insert(range.id);
            *lowest = range.id.min(*lowest);
        }
    }
    sets.into_iter().map(|(stores, range)| VoterSet { stores, range: range.get() }).collect()
}
