//! One placement rule, and whether stores can and do meet it.

use cribwork_types::namespace::Name;

use crate::locality::is_in;

/// The keys that a rule applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    /// Those of no other rule, and the placement group.
    Default,
    /// Raw and transactional keys.
    Prefix(Vec<u8>),
    Namespace(Name),
}

/// A number of replicas in a region or a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub(crate) place: String,
    pub(crate) count: usize,
}

impl Quota {
    /// How many of `zones` are in the place.
    fn found<'z>(&self, zones: impl Iterator<Item = &'z str>) -> usize {
        zones.filter(|zone| is_in(zone, &self.place)).count()
    }

    /// True if replicas in `zones` are too few.
    pub(crate) fn is_open<'z>(&self, zones: impl Iterator<Item = &'z str>) -> bool {
        self.found(zones) < self.count
    }
}

/// Where the replicas and the leaders of some keys belong. The places of each list are disjoint.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub(crate) name: String,
    pub(super) keys: Keys,
    /// The number of voters, including those that may be anywhere.
    pub(super) voter_count: usize,
    pub(crate) voters: Vec<Quota>,
    pub(crate) non_voters: Vec<Quota>,
    /// In order of preference.
    pub(crate) leaders: Vec<String>,
}

impl Rule {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The number of voters that it asks for.
    pub fn voter_count(&self) -> usize {
        self.voter_count
    }

    /// How many voters may be anywhere.
    pub(super) fn free_voters(&self) -> usize {
        self.voter_count - self.voters.iter().map(|quota| quota.count).sum::<usize>()
    }

    /// Of two rules for a key, the more specific one applies.
    pub(super) fn specificity(&self) -> usize {
        match &self.keys {
            Keys::Default => 0,
            Keys::Prefix(prefix) => prefix.len(),
            Keys::Namespace(_) => usize::MAX,
        }
    }

    /// The rank of a leader in `zone`. Lower is better.
    pub(crate) fn leader_rank(&self, zone: &str) -> usize {
        self.leaders.iter().take_while(|place| !is_in(zone, place)).count()
    }

    /// Why a cluster with one store in each of `zones` cannot meet the rule, if it cannot.
    pub fn obstacle(&self, zones: &[&str]) -> Option<String> {
        let quotas = || self.voters.iter().chain(&self.non_voters);
        for place in quotas().map(|quota| &quota.place).chain(&self.leaders) {
            let inside = quotas().filter(|quota| is_in(&quota.place, place));
            let needed: usize = inside.map(|quota| quota.count).sum();
            match zones.iter().filter(|zone| is_in(zone, place)).count() {
                0 => return Some(format!("no node is in {place}")),
                has if has < needed => {
                    return Some(format!("it needs {needed} nodes in {place}, which has {has}"));
                }
                _ => {}
            }
        }
        let needed = self.free_voters() + quotas().map(|quota| quota.count).sum::<usize>();
        let has = zones.len();
        (has < needed).then(|| format!("it needs {needed} nodes, and the cluster has {has}"))
    }

    /// What a range lacks whose replicas are in these zones, if anything. `learners` is `None` for the placement group.
    pub fn shortfall(
        &self,
        voters: &[&str],
        learners: Option<&[&str]>,
        leader: Option<&str>,
    ) -> Option<String> {
        let open = |quotas: &[Quota], zones: &[&str], what: &str| {
            let quota = quotas.iter().find(|quota| quota.is_open(zones.iter().copied()))?;
            let found = quota.found(zones.iter().copied());
            Some(format!("{found} of {} {what} in {}", quota.count, quota.place))
        };
        let (has, wanted) = (voters.len(), self.voter_count);
        let misses = |place: &&String| !leader.is_some_and(|zone| is_in(zone, place));
        open(&self.voters, voters, "voters")
            .or_else(|| (has < wanted).then(|| format!("{has} of {wanted} voters")))
            .or_else(|| open(&self.non_voters, learners?, "non-voters"))
            .or_else(|| Some(format!("no leader in {}", self.leaders.first().filter(misses)?)))
    }
}
