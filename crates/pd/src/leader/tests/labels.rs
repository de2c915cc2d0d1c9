//! Size limits on a store's zone and HTTP address.

use cribwork_proto::cribwork::admin::{HeartbeatRequest, RegisterRequest};
use cribwork_types::FeatureLevel;

use super::harness::{CLUSTER, TestNode};

#[test]
fn a_long_zone_or_http_address_is_refused_and_not_stored() {
    let node = TestNode::first(1);
    let (address, feature_level) = ("new:1".to_owned(), FeatureLevel::OWN.0);
    for (zone, http, is_taken) in [(301, 9, false), (9, 301, false), (300, 300, true)] {
        let (zone, http) = ("z".repeat(zone), "h".repeat(http));
        let register = RegisterRequest {
            address: address.clone(),
            zone: zone.clone(),
            http: http.clone(),
            instance: 5,
            feature_level,
            ..RegisterRequest::default()
        };
        let heartbeat = HeartbeatRequest {
            cluster_id: CLUSTER.get(),
            store: 2,
            address: "two:1".to_owned(),
            zone: zone.clone(),
            http: http.clone(),
            feature_level,
            ..HeartbeatRequest::default()
        };
        let registered = node.wait(node.driver.register(register)).map(drop);
        for response in [registered, node.wait(node.driver.heartbeat(heartbeat)).map(drop)] {
            let refusal = response.err().map(|error| error.to_string());
            assert_eq!(refusal.is_none(), is_taken, "{refusal:?}");
            assert!(refusal.is_none_or(|why| why.contains("301 bytes, at most 300")));
        }
        let stores = node.driver.store_infos().unwrap();
        let stored = stores.iter().filter(|it| it.zone == zone && it.http == http).count();
        assert_eq!(stored, if is_taken { 2 } else { 0 });
    }
}
