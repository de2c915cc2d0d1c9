//! The cluster's status and the list of nodes, from the placement leader's state.

use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::{NodeInfo, StatusResponse};
use cribwork_rpc::ServerError;
use cribwork_types::StoreId;

use crate::leader::{PlacementDriver, StoreSummary};

/// The state of a store that is running, but does not respond at its advertised address.
pub const UNREACHABLE: &str = "unreachable";

/// The placement leader's responses to `Admin/Status` and `Admin/Nodes`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementView {
    /// Cluster-wide counts.
    pub status: StatusResponse,
    /// All stores, ordered by id.
    pub nodes: Vec<NodeInfo>,
}

/// Builds the view. Fails on a node that is not the placement leader.
pub fn placement_view(driver: &PlacementDriver) -> Result<PlacementView, ServerError> {
    let (stores, (ranges, under_replicated, leaderless)) =
        (driver.stores()?, driver.range_counts()?);
    let (operators, tso_physical_ms) = driver.running()?;
    let staying = stores.iter().filter(|store| store.info.state != StoreState::Decommissioned);
    let nodes = |wanted: fn(&&StoreSummary) -> bool| staying.clone().filter(wanted).count() as u32;
    let status = StatusResponse {
        cluster_id: driver.cluster().get(),
        nodes_up: nodes(|store| store.is_live && !store.is_unreachable),
        nodes_down: nodes(|store| !store.is_live || store.is_unreachable),
        ranges,
        under_replicated,
        leaderless,
        operators,
        tso_physical_ms,
        placement_stores: driver.members().into_iter().map(StoreId::get).collect(),
        placement_leader: driver.parts().store.get(),
        nodes_full: nodes(|store| store.disk_full),
        feature_level: driver.features()?.0,
    };
    Ok(PlacementView { status, nodes: stores.into_iter().map(node_info).collect() })
}

pub(super) fn node_info(row: StoreSummary) -> NodeInfo {
    let state = match row.info.state {
        StoreState::Up | StoreState::Draining if row.is_unreachable => UNREACHABLE,
        state => state.name(),
    };
    NodeInfo {
        store: row.info.id.get(),
        address: row.info.address,
        http: row.info.http,
        zone: row.info.zone,
        state: state.to_owned(),
        leaders: row.leaders,
        replicas: row.replicas,
        used_bytes: row.used_bytes,
        capacity_bytes: row.capacity_bytes,
        disk_full: row.disk_full,
    }
}
