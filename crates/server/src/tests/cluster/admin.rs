//! What an administrator's next request finds after a change.

use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{
    GetRangeRequest, RangeInfo, SplitRequest, TransferLeaderRequest,
};
use cribwork_testkit::wait_until_blocking;
use tonic::transport::Channel;

use super::Cluster;
use crate::tests::single::channel;

/// A heartbeat can arrive before the next request by chance, so each test makes this many changes.
const CHANGES: u64 = 20;

impl Cluster {
    fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.nodes[0].wait(channel(self.nodes[0].node())))
    }

    fn listed(&self, admin: &mut AdminClient<Channel>, id: u64) -> Option<RangeInfo> {
        self.nodes[0].wait(admin.get_range(GetRangeRequest { id })).unwrap().into_inner().range
    }
}

#[test]
fn both_ranges_are_listed_when_a_split_returns() {
    let cluster = Cluster::ready(3, 1);
    let mut admin = cluster.admin();
    for number in 0..CHANGES {
        let request = SplitRequest { key: format!("k{number:02}").into() };
        let split = cluster.nodes[0].wait(admin.split(request)).unwrap().into_inner();
        for half in [split.right.unwrap(), split.left.unwrap()] {
            let span = cluster.listed(&mut admin, half.id).map(|it| (it.start, it.end));
            assert_eq!(span, Some((half.start, half.end)), "range {}", half.id);
        }
    }
    cluster.shutdown();
}

/// The leader of a cluster's only range is always balanced, so no scheduler moves it.
#[test]
fn the_new_leader_is_listed_when_a_transfer_returns() {
    let cluster = Cluster::ready(3, 1);
    let mut admin = cluster.admin();
    for store in (1..=3).cycle().take(CHANGES as usize) {
        // A target refuses until it has caught up.
        wait_until_blocking("a transfer", || {
            let request = TransferLeaderRequest { range: 1, store };
            cluster.nodes[0].wait(admin.transfer_leader(request)).is_ok()
        });
        assert_eq!(cluster.listed(&mut admin, 1).unwrap().leader_store, store);
    }
    cluster.shutdown();
}
