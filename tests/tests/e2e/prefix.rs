//! Keys under one prefix of 40 bytes, while ranges split inside it and merge, and a node is killed.

use cribwork_tests::{Cluster, Workload, raw_ranges, reshape};
use cribwork_types::key_shape::LONG_PREFIX;

#[test]
fn registers_under_a_prefix_are_linearizable() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let args =
        format!("register --workers 8 --key-prefix {LONG_PREFIX} --key-shape uuid --ranges 4");
    let mut load = Workload::start(&cluster, args.split(' '));
    assert_eq!(raw_ranges(&cluster).len(), 4);
    for round in 0..3 {
        reshape(&cluster, ["1", "5", "c"].map(|at| format!("{LONG_PREFIX}wreg{at}{round:03}")));
        cluster.node(round).kill9();
        cluster.node(round).restart();
        cluster.wait_ready();
        load.wait_for(40);
    }
    let report = load.finish();
    assert_eq!(report["ok"], true, "{report}");
}
