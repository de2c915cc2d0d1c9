//! Links between running stores that are cut, or longer than the defaults support.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::monitor::{Link, NodeReport};

use super::{CHECK_NETWORK, Judge};
use crate::survey::store_of;
use crate::verdict::ProblemKind as Kind;

/// The longest round trip that the default settings support.
const SUPPORTED_ROUND_TRIP_MS: u64 = 300;
/// A measurement includes the time that both nodes take to respond, so it may exceed the limit by this much.
const TOLERANCE_MS: u64 = 30;

/// By the store that reports the link, and its peer.
type Links<'r> = BTreeMap<(u64, u64), &'r Link>;

impl Judge<'_> {
    /// Judges the links among the stores of `reports`.
    pub(super) fn links(&mut self, reports: &[&NodeReport]) {
        let mut links = Links::new();
        for report in reports {
            let runs = |link: &&Link| reports.iter().any(|it| store_of(it) == link.store);
            let own = report.links.iter().filter(runs);
            links.extend(own.map(|link| ((store_of(report), link.store), link)));
        }
        self.cut_links(&links);
        self.longest_link(&links);
    }

    fn cut_links(&mut self, links: &Links<'_>) {
        for (&(from, to), link) in links.iter().filter(|(_, link)| link.via != 0) {
            let name = match links.get(&(to, from)).is_some_and(|back| back.via != 0) {
                true if to < from => continue,
                true => format!("between stores {from} and {to}"),
                false => format!("from store {from} to store {to}"),
            };
            let message =
                format!("the link {name} is cut, so its traffic goes through store {}", link.via);
            let subject = format!("link {from}-{to}");
            self.found(Kind::LinkCut, Some(from), &subject, message, CHECK_NETWORK.to_owned());
        }
    }

    /// Both ends must measure a long round trip, so that one busy node causes no warning.
    fn longest_link(&mut self, links: &Links<'_>) {
        let direct = |ends: (u64, u64)| links.get(&ends).filter(|it| it.via == 0)?.round_trip_us;
        let long: Vec<(u64, u64, u64)> = links
            .keys()
            .filter(|(from, to)| from < to)
            .filter_map(|&(a, b)| Some((direct((a, b))?.min(direct((b, a))?) / 1000, a, b)))
            .filter(|(ms, ..)| *ms > SUPPORTED_ROUND_TRIP_MS + TOLERANCE_MS)
            .collect();
        let Some((ms, from, to)) = long.iter().max() else { return };
        let others = match long.len() {
            1 => String::new(),
            all => format!(" (the longest of {all} such links)"),
        };
        let message = format!(
            "the round trip between stores {from} and {to} is {ms} ms, above the supported \
             {SUPPORTED_ROUND_TRIP_MS} ms{others}"
        );
        let hint = "check the link for congestion, or move the nodes closer together".to_owned();
        self.found(Kind::LongRoundTrip, None, &format!("link {from}-{to}"), message, hint);
    }
}
