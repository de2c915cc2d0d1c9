//! The reports collected from a cluster's nodes.

use std::collections::BTreeMap;

pub(super) use cribwork_pd::PlacementView;
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::monitor::{NodeReport, PlacementFigures};

use super::UNREACHABLE;

/// Why an address gave no report.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoAnswer {
    /// No connection could be opened; with the system's reason.
    #[error("{0}")]
    NoConnection(String),
    /// The time limit passed.
    #[error("timed out")]
    TimedOut,
    /// Something accepts connections there, but does not speak Cribwork's gRPC services.
    #[error("not the gRPC port of a Cribwork node")]
    NotANode,
}

/// One address that was asked.
#[derive(Clone, Debug, PartialEq)]
pub struct Contact {
    /// `host:port`.
    pub address: String,
    /// The user named it. Other addresses come from the cluster's list of stores.
    pub is_endpoint: bool,
    /// A build without the `Monitor` service gives its identity only, and an empty version.
    pub answer: Result<NodeReport, NoAnswer>,
}

impl Contact {
    /// The store that answered; `None` if nothing did, or a node without a cluster.
    pub fn store(&self) -> Option<u64> {
        self.answer.as_ref().ok().map(store_of).filter(|store| *store != 0)
    }
}

/// The results of one round of requests to the nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Survey {
    /// The endpoints in the user's order, then the other addresses.
    pub contacts: Vec<Contact>,
    /// `None` if no placement leader answered.
    pub placement: Option<PlacementView>,
}

impl Survey {
    /// The cluster of the first member that answered.
    pub fn cluster(&self) -> Option<u64> {
        let reports = self.contacts.iter().filter_map(|contact| contact.answer.as_ref().ok());
        let placement = self.placement.iter().map(|view| view.status.cluster_id);
        placement.chain(reports.map(|report| report.cluster_id)).find(|cluster| *cluster != 0)
    }

    /// The members of that cluster that answered, each with the address at which it did.
    pub fn members(&self) -> impl Iterator<Item = (&str, &NodeReport)> {
        let cluster = self.cluster();
        self.contacts.iter().filter_map(move |contact| {
            let report = contact.answer.as_ref().ok()?;
            (Some(report.cluster_id) == cluster).then_some((contact.address.as_str(), report))
        })
    }

    /// The report of a store, from whichever address.
    pub fn report(&self, store: u64) -> Option<&NodeReport> {
        self.members().map(|(_, report)| report).find(|report| store_of(report) == store)
    }

    /// What `address` answered; `None` if it was not asked.
    pub fn contact(&self, address: &str) -> Option<&Contact> {
        self.contacts.iter().find(|contact| contact.address == address)
    }

    /// The placement leader's own figures, if it was reached and its build has them.
    pub fn figures(&self) -> Option<PlacementFigures> {
        self.report(self.placement.as_ref()?.status.placement_leader)?.placement
    }

    /// All stores by id: the placement leader's list, or else the members' address books.
    ///
    /// A store counts as up only if it answered at its own address. If it did not, it is `unreachable` while there are
    /// signs that it runs, and `down` otherwise.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        let mut nodes = self.listed();
        for node in &mut nodes {
            let serves = [StoreState::Up, StoreState::Draining].map(StoreState::name);
            if serves.contains(&node.state.as_str()) && !self.answers_at_its_address(node) {
                let state = if self.runs(node) { UNREACHABLE } else { StoreState::Down.name() };
                state.clone_into(&mut node.state);
            }
        }
        nodes
    }

    /// The stores as the cluster lists them, before any address is checked.
    pub(super) fn listed(&self) -> Vec<NodeInfo> {
        if let Some(view) = &self.placement {
            return view.nodes.clone();
        }
        let remembered = self.members().flat_map(|(_, report)| &report.stores).map(|it| NodeInfo {
            store: it.id,
            address: it.address.clone(),
            http: it.http.clone(),
            zone: it.zone.clone(),
            state: it.state.clone(),
            ..NodeInfo::default()
        });
        // Later rows win, and a node knows its own row best.
        let own = self.members().filter_map(|(_, report)| report.node.clone());
        let by_id: BTreeMap<_, _> = remembered.chain(own).map(|node| (node.store, node)).collect();
        by_id.into_values().collect()
    }

    pub(super) fn answers_at_its_address(&self, node: &NodeInfo) -> bool {
        self.store_at(&node.address) == Some(node.store)
    }

    /// The member that answered at `address`.
    #[doc(hidden)]
    pub fn store_at(&self, address: &str) -> Option<u64> {
        self.members().find(|(at, _)| *at == address).map(|(_, report)| store_of(report))
    }

    /// True if the store answered at any address, or if the cluster still receives its heartbeats.
    pub(super) fn runs(&self, node: &NodeInfo) -> bool {
        // Peers notice a dead process seconds before the placement leader misses its heartbeats.
        let is_missed = self.members().any(|(_, report)| report.silent_peers.contains(&node.store));
        let serves = [StoreState::Up, StoreState::Draining].map(StoreState::name);
        let is_heard = self.placement.is_some() && serves.contains(&node.state.as_str());
        self.report(node.store).is_some() || node.state == UNREACHABLE || is_heard && !is_missed
    }
}

/// The store that made a report; 0 for a node without a cluster.
pub(super) fn store_of(report: &NodeReport) -> u64 {
    report.node.as_ref().map_or(0, |node| node.store)
}
