//! Whether one cluster has replaced another through a loss-of-quorum recovery (docs/decisions/0121).
//!
//! The id of a recovered cluster has a random half, and a half that is a hash of that one and of the former id. So every
//! member's id proves what it has replaced, and nothing is stored.

use cribwork_types::{ClusterId, mutant};

const RANDOM_HALF: u64 = u64::MAX << 32;
/// Set in every random half, because zero means "no cluster".
const NONZERO: u64 = 1 << 32;

/// The id of a cluster that replaces `former`. Every release must compute the same.
pub(crate) fn successor(former: ClusterId, random: u64) -> ClusterId {
    let half = (random & RANDOM_HALF) | NONZERO;
    ClusterId(half | (mix(former.get() ^ mix(half)) & !RANDOM_HALF))
}

/// Why a member of `ours` must stop, if the node at `address` belongs to `theirs` and that has replaced it.
pub(crate) fn replacement(ours: ClusterId, theirs: ClusterId, address: &str) -> Option<String> {
    let is_replaced = theirs != ours && theirs == successor(ours, theirs.get());
    (is_replaced && !mutant!("replacement-unnoticed")).then(|| {
        format!(
            "`store recover` has replaced its cluster {ours} by cluster {theirs}, which runs at \
             {address}. To join that cluster, start this node with --rebuild-damaged, or with an \
             empty data directory"
        )
    })
}

/// The output function of the SplitMix64 generator.
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_is_frozen() {
        assert_eq!(
            successor(ClusterId(7), 0x0123_4566_89AB_CDEF),
            ClusterId(0x0123_4567_56B3_F388)
        );
    }

    #[test]
    fn only_a_direct_successor_replaces_a_cluster() {
        let replaces = |theirs, ours| replacement(ours, theirs, "a:1").is_some();
        for seed in 1..1000 {
            let former = ClusterId(mix(seed));
            let [next, sibling] = [1, 2].map(|it| successor(former, mix(former.get() ^ it)));
            assert!(replaces(next, former) && replaces(sibling, former));
            for other in [former, sibling, next, ClusterId(0), ClusterId(mix(!seed))] {
                assert!(!replaces(other, next), "{other} would stop {next}");
            }
        }
    }
}
