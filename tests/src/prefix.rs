//! Splits and merges inside one long prefix of raw keys.

use std::time::Duration;

use cribwork_types::key_shape::LONG_PREFIX;

use crate::{Cluster, wait_until};

const LIMIT: Duration = Duration::from_secs(120);

fn hex(text: &str) -> String {
    text.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// The ranges that start inside the prefix, which are raw-only.
pub fn raw_ranges(cluster: &Cluster) -> Vec<String> {
    let (ranges, prefix) = (cluster.json(&["ranges"]), hex(LONG_PREFIX));
    let ranges = ranges.as_array().expect("a list of ranges").iter();
    let inside = ranges.filter(|it| it["start_hex"].as_str().unwrap().starts_with(&prefix));
    inside.map(|range| range["id"].to_string()).collect()
}

/// Splits at three raw keys, which must be no bounds yet, and merges the first two raw-only ranges.
pub fn reshape(cluster: &Cluster, keys: [String; 3]) {
    let before = raw_ranges(cluster).len();
    for (done, key) in keys.iter().enumerate() {
        wait_until("a split", LIMIT, || {
            let split = cluster.run(&["split", "--raw", key]);
            let is_split = raw_ranges(cluster).len() > before + done;
            if is_split { Ok(()) } else { Err(format!("{split:?}")) }
        });
    }
    wait_until("a merge", LIMIT, || match &raw_ranges(cluster)[..] {
        ranges if ranges.len() < before + keys.len() => Ok(()),
        ranges => Err(format!("{:?}", cluster.run(&["merge", &ranges[0]]))),
    });
}
