//! The feature level of a cluster with mixed builds: the highest that every store supports.

use cribwork_types::FeatureLevel;

/// The cluster's new feature level. `known` has the last reported level of each store that is not decommissioned, or
/// `None` if it has not reported. Such a store may return with an old build, so it holds the level back until it
/// reports or is decommissioned.
///
/// The level never falls, because entries written at that level remain in the logs.
pub fn common_level(
    agreed: FeatureLevel,
    known: impl IntoIterator<Item = Option<FeatureLevel>>,
) -> FeatureLevel {
    let lowest = known.into_iter().map(Option::unwrap_or_default).min();
    agreed.max(lowest.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three stores are upgraded one after the other.
    #[test]
    fn it_rises_with_the_last_store_and_never_falls() {
        let level = |agreed, known: &[Option<u32>]| {
            let known = known.iter().map(|known| known.map(FeatureLevel));
            common_level(FeatureLevel(agreed), known).0
        };
        assert_eq!(level(1, &[Some(1), Some(1), Some(1)]), 1);
        assert_eq!(level(1, &[Some(3), Some(1), Some(1)]), 1);
        assert_eq!(level(1, &[Some(3), Some(3), None]), 1, "one is down while it is upgraded");
        assert_eq!(level(1, &[Some(3), Some(3), Some(2)]), 2, "one runs an intermediate build");
        assert_eq!(level(2, &[Some(3), Some(3), Some(3)]), 3);
        assert_eq!(level(3, &[Some(3), None, Some(1)]), 3, "logs keep what was written");
        assert_eq!(level(0, &[]), 0);
    }
}
