//! Looks inside the nodes for what is left of the things that the operator has removed: ranges, rows, peers, messages
//! and metric series.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::namespace::{self, Name};
use cribwork_types::{Cf, RangeId, StoreId, key};

use super::final_state::entries;
use crate::cluster::Cluster;
use crate::cluster::host::Host;
use crate::traffic::operator::{MARK, Site, Stage};

/// Interval between two audits.
const PERIOD: Duration = Duration::from_secs(1);
/// How long no node may have sent to a removed machine. It exceeds the longest delay between two dials.
const SILENCE: Duration = Duration::from_secs(5);
/// The kinds of placement rows that are lists with a limit: stores and keyspaces with their tombstones, chains of
/// backups, and eras.
const BOUNDED_LISTS: &[u8] = b"skoy";
/// The kinds of the rows of a range, and of a store's registration.
const RANGE_ROW: u8 = b'r';
const REGISTRATION_ROW: u8 = b'n';
/// The key of the one service safe point that follows outages.
const OUTAGE_ROW: &[u8] = b"pcribwork-outage";
/// The labels of metric series that name a store.
const STORE_LABELS: [&str; 4] = ["store", "peer", "To", "From"];

#[derive(Default)]
pub(crate) struct ResidueChecker {
    next: Duration,
    /// The last message to a removed machine, or the start of the audit.
    last_message: Option<(Duration, String)>,
}

impl ResidueChecker {
    pub(crate) fn step(&mut self, cluster: &Cluster<'_>, site: &mut Site) {
        if site.stage != Stage::Audit {
            return;
        }
        let now = cluster.now();
        if let Some(message) = message_to_removed(cluster, site) {
            self.last_message = Some((now, message));
        }
        if now < self.next {
            return;
        }
        self.next = now + PERIOD;
        let mut residue = Vec::from_iter(extra_range(site));
        if site.machines.iter().any(|machine| machine.is_removed) {
            let unknown = || (now, "the audit has only begun".to_owned());
            let (at, message) = self.last_message.get_or_insert_with(unknown);
            residue.extend((now < *at + SILENCE).then(|| message.clone()));
        }
        let stores = site.stores(|_| true);
        for host in cluster.members() {
            let row =
                extra_row(host, site, &stores).unwrap_or_else(|error| Some(error.to_string()));
            let found = [row, extra_peer(host, &stores), extra_series(host, site)];
            for what in found.into_iter().flatten() {
                residue.push(format!("{} has {what}", host.name));
            }
        }
        site.residue = Some(residue);
    }
}

/// Describes a packet from a node to a removed machine, if one is in flight.
fn message_to_removed(cluster: &Cluster<'_>, site: &Site) -> Option<String> {
    let host_at = |ip| {
        let name = cluster.sim.reverse_lookup(ip)?;
        cluster.hosts.iter().position(|host| host.name == name)
    };
    let mut packets = BTreeSet::new();
    cluster.sim.links(|links| packets.extend(links.flatten().map(|packet| packet.pair())));
    let removed = cluster.hosts.iter().zip(&site.machines).filter(|(_, it)| it.is_removed);
    let removed: Vec<_> = removed.map(|(host, _)| cluster.sim.lookup(host.name.as_str())).collect();
    packets.retain(|(_, to)| removed.contains(&to.ip()));
    packets.into_iter().find_map(|(from, to)| {
        let sender = &cluster.hosts[host_at(from.ip())?].name;
        let receiver = &cluster.hosts[host_at(to.ip())?].name;
        Some(format!("{sender} sends to the removed {receiver}, port {}", to.port()))
    })
}

/// Describes a range that a cluster without data would have merged. The head of a deleted namespace is its tombstone:
/// it keeps the revision.
fn extra_range(site: &Site) -> Option<String> {
    let is_permanent = |start: &[u8]| {
        start.is_empty() || *start == *key::top_bound() || Name::of_head(start).is_some()
    };
    let mut ranges = site.ranges.values().map(|range| &range.descriptor);
    let extra = ranges.find(|it| it.id != RangeId::PLACEMENT && !is_permanent(&it.span.start))?;
    Some(format!("range {} starts at {}", extra.id, extra.span.start.escape_ascii()))
}

fn has_mark(bytes: &[u8]) -> bool {
    bytes.windows(MARK.len()).any(|part| part == MARK.as_bytes())
}

/// Describes a stored row of something that no longer exists.
fn extra_row(
    host: &Host,
    site: &Site,
    stores: &BTreeSet<StoreId>,
) -> anyhow::Result<Option<String>> {
    let snapshot = host.disk.engine().snapshot();
    for cf in Cf::DATA.into_iter().chain([Cf::Meta]) {
        for (key, value) in entries(&*snapshot, cf)? {
            let is_extra = match key.split_first() {
                _ if key == OUTAGE_ROW => false,
                Some((kind, id))
                    if cf == Cf::Meta && namespace::placement_span().contains(&key) =>
                {
                    let Ok(id) = id.try_into().map(u64::from_be_bytes) else {
                        return Ok(Some(format!("the row {}", key.escape_ascii())));
                    };
                    match *kind {
                        RANGE_ROW => !site.ranges.contains_key(&RangeId(id)),
                        REGISTRATION_ROW => !stores.contains(&StoreId(id)),
                        _ if BOUNDED_LISTS.contains(kind) => false,
                        _ => id != 0 || has_mark(&value),
                    }
                }
                _ => has_mark(&value),
            };
            if is_extra {
                let key = key.escape_ascii();
                return Ok(Some(format!("the row {key} = {} in {cf:?}", value.escape_ascii())));
            }
        }
    }
    Ok(None)
}

fn extra_peer(host: &Host, stores: &BTreeSet<StoreId>) -> Option<String> {
    let peers = host.multi()?.peers();
    let (peer, _) = peers.iter().find(|(peer, _)| !stores.contains(peer))?;
    Some(format!("the peer {peer}"))
}

fn extra_series(host: &Host, site: &Site) -> Option<String> {
    let removed = site.machines.iter().filter(|it| it.is_removed).filter_map(|it| it.store);
    let labels: Vec<String> = removed
        .flat_map(|store| STORE_LABELS.map(|label| format!("{label}=\"{store}\"")))
        .collect();
    let metrics = host.metrics();
    let mut series = metrics.lines().filter(|line| !line.starts_with('#'));
    let extra =
        series.find(|it| it.contains(MARK) || labels.iter().any(|label| it.contains(label)));
    extra.map(|line| format!("the series {line}"))
}
