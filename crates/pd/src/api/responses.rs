//! Builds the responses of the `PD` service from the placement leader's state.

use cribwork_placement::{SCATTER, StoreState};
use cribwork_proto::bounds::range_id;
use cribwork_proto::{metapb, pdpb};
use cribwork_rpc::dialect::Dialect;
use cribwork_rpc::{OverTls, ServerError, StoreInfo};
use cribwork_types::StoreId;

use crate::leader::PlacementDriver;

/// The operator name that clients poll for while they wait for a scatter.
const SCATTER_DESC: &str = "scatter-region";
/// The version that this server reports. Clients compare it with TiKV's versions.
const VERSION: &str = "8.5.0";

pub(super) fn header(driver: &PlacementDriver) -> Option<pdpb::ResponseHeader> {
    Some(pdpb::ResponseHeader { cluster_id: driver.cluster().get(), error: None })
}

/// A response header with an error.
pub(super) fn error_header(
    driver: &PlacementDriver,
    message: String,
) -> Option<pdpb::ResponseHeader> {
    let error = pdpb::Error { r#type: pdpb::ErrorType::Unknown.into(), message };
    Some(pdpb::ResponseHeader { cluster_id: driver.cluster().get(), error: Some(error) })
}

/// It ends with PD's words, at which client-go stops retrying.
pub(super) fn cluster_mismatch(driver: &PlacementDriver, theirs: u64) -> String {
    format!(
        "cluster mismatch: this is cluster {}, the request is for {theirs} (mismatch cluster id)",
        driver.cluster()
    )
}

/// The response header for a request that is meant for another cluster.
pub(super) fn wrong_cluster(driver: &PlacementDriver, theirs: u64) -> Option<pdpb::ResponseHeader> {
    error_header(driver, cluster_mismatch(driver, theirs))
}

/// True if this node can reach neither a placement leader nor a quorum that could elect one.
pub(super) fn is_partitioned(driver: &PlacementDriver) -> bool {
    let (parts, members) = (driver.parts(), driver.members());
    let is_live = |store: StoreId| store == parts.store || driver.may_reach(store);
    let leader_is_live = driver.leader_store().is_some_and(|it| it != parts.store && is_live(it));
    !leader_is_live
        && members.iter().filter(|member| is_live(**member)).count() <= members.len() / 2
}

/// The members of the placement group. The leader's entry is identical to one of the members' entries.
pub(super) fn members<T>(
    driver: &PlacementDriver,
    request: &tonic::Request<T>,
) -> pdpb::GetMembersResponse {
    let scheme = if request.extensions().get::<OverTls>().is_some() { "https" } else { "http" };
    let parts = driver.parts();
    let member = |store: StoreId| {
        let info = parts.addresses.get(store)?;
        let url = format!("{scheme}://{}", info.address);
        Some(pdpb::Member {
            name: format!("store-{store}"),
            member_id: store.get(),
            peer_urls: vec![url.clone()],
            client_urls: vec![url],
            binary_version: VERSION.to_owned(),
            ..pdpb::Member::default()
        })
    };
    let mut stores = driver.members();
    let is_live = |store: &StoreId| match *store == parts.store {
        true => !parts.multi.is_withdrawn() || driver.serves(),
        false => driver.may_reach(*store),
    };
    let leading = driver.leader_store().filter(is_live);
    // The leader may have become a member only just now.
    stores.extend(leading.filter(|leader| !stores.contains(leader)));
    // Clients need a leader. If none is known, name any live member, which forwards requests.
    let named = leading.or_else(|| stores.iter().copied().find(is_live));
    // When its leader fails, client-java asks the members in this order, and tries each for twice its timeout.
    if Dialect::of_call(request.metadata()) == Dialect::Tikv {
        stores.sort_by_key(|store| (!is_live(store), Some(*store) == named));
    }
    let members: Vec<pdpb::Member> = stores.iter().filter_map(|store| member(*store)).collect();
    let leader = named.and_then(member).or_else(|| members.first().cloned());
    pdpb::GetMembersResponse {
        header: header(driver),
        etcd_leader: leader.clone(),
        leader,
        members,
    }
}

fn store(info: &StoreInfo) -> metapb::Store {
    let (state, node_state) = match info.state {
        StoreState::Decommissioned => (metapb::StoreState::Tombstone, metapb::NodeState::Removed),
        StoreState::Decommissioning => (metapb::StoreState::Offline, metapb::NodeState::Removing),
        // A store that is down is reported as up: clients detect the failure themselves.
        _ => (metapb::StoreState::Up, metapb::NodeState::Serving),
    };
    let region = info.zone.split_once('/').map_or("", |(region, _)| region);
    let labels = [("zone", info.zone.as_str()), ("region", region)].into_iter();
    let label = |(key, value): (&str, &str)| {
        (!value.is_empty())
            .then(|| metapb::StoreLabel { key: key.to_owned(), value: value.to_owned() })
    };
    metapb::Store {
        id: info.id.get(),
        address: info.address.clone(),
        peer_address: info.address.clone(),
        status_address: info.http.clone(),
        state: state.into(),
        node_state: node_state.into(),
        labels: labels.filter_map(label).collect(),
        version: VERSION.to_owned(),
        ..Default::default()
    }
}

pub(super) fn get_store(
    driver: &PlacementDriver,
    id: u64,
) -> Result<pdpb::GetStoreResponse, ServerError> {
    let found = driver.store_infos()?.iter().find(|info| info.id.get() == id).map(store);
    // The text is PD's: clients match on it.
    let missing = || ServerError::NotFound(format!("invalid store ID {id},"));
    Ok(pdpb::GetStoreResponse { header: header(driver), store: Some(found.ok_or_else(missing)?) })
}

/// All stores, optionally without the decommissioned ones.
pub(super) fn all_stores(
    driver: &PlacementDriver,
    exclude_tombstones: bool,
) -> Result<pdpb::GetAllStoresResponse, ServerError> {
    let wanted =
        |info: &&StoreInfo| !exclude_tombstones || info.state != StoreState::Decommissioned;
    let stores = driver.store_infos()?.iter().filter(wanted).map(store).collect();
    Ok(pdpb::GetAllStoresResponse { header: header(driver), stores })
}

/// Starts scattering ranges. Clients poll [`get_operator`] for completion.
pub(super) fn scatter_region(
    driver: &PlacementDriver,
    request: &pdpb::ScatterRegionRequest,
) -> Result<pdpb::ScatterRegionResponse, ServerError> {
    let ids = match &request.regions_id[..] {
        [] => std::slice::from_ref(&request.region_id),
        ids => ids,
    };
    driver.scatter_group(&request.group, &ids.iter().copied().map(range_id).collect())?;
    Ok(pdpb::ScatterRegionResponse { header: header(driver), finished_percentage: 100 })
}

/// The cluster's id and replication factor.
pub(super) fn cluster_config(
    driver: &PlacementDriver,
) -> Result<pdpb::GetClusterConfigResponse, ServerError> {
    let (id, max_peer_count) = (driver.cluster().get(), driver.replication_factor()? as u32);
    let cluster = Some(metapb::Cluster { id, max_peer_count });
    Ok(pdpb::GetClusterConfigResponse { header: header(driver), cluster })
}

/// The operator that is running on a range. If there is none, the response has no name and reports success.
pub(super) fn get_operator(
    driver: &PlacementDriver,
    region_id: u64,
) -> Result<pdpb::GetOperatorResponse, ServerError> {
    let by = driver.changed_by(range_id(region_id))?;
    let desc = match by {
        Some(SCATTER) => SCATTER_DESC,
        by => by.unwrap_or_default(),
    };
    let status = match by {
        Some(_) => pdpb::OperatorStatus::Running,
        None => pdpb::OperatorStatus::Success,
    };
    Ok(pdpb::GetOperatorResponse {
        header: header(driver),
        region_id,
        desc: desc.into(),
        status: status.into(),
        ..Default::default()
    })
}
