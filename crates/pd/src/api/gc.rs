//! PD's GC state calls, mapped to the cluster's single safe point.
//!
//! PD's *transaction safe point* is that safe point. PD's *GC safe point* is the timestamp up to which all ranges have
//! resolved their locks, and follows automatically. Both also advance with time, so unlike in PD, a target below the
//! current point is not an error.

use cribwork_auth::{Caller, Right, Rights};
use cribwork_proto::pdpb;
use cribwork_rpc::ServerError;
use tonic::Request;

use super::responses::{error_header, header};
use crate::leader::PlacementDriver;

/// The keyspace id that stands for "no keyspace".
const NULL_KEYSPACE: u32 = u32::MAX;

/// What to put before the `id` of a service safe point or barrier, so that no user can move another's. An administrator
/// names ids as they are stored, and any user may name its own so.
pub(super) fn id_prefix<Q>(request: &Request<Q>, id: &[u8]) -> String {
    let is_confined = |rights: &Rights| rights.check_cluster(Right::Admin).is_err();
    let tenant = request.extensions().get().and_then(Caller::tenant);
    let confined = tenant.filter(|tenant| tenant.restriction().is_some_and(is_confined));
    let prefix = confined.map(|it| format!("user/{}/", it.caller().identity().user));
    prefix.filter(|prefix| !id.starts_with(prefix.as_bytes())).unwrap_or_default()
}

pub(super) fn all_states(
    driver: &PlacementDriver,
    exclude_barriers: bool,
) -> Result<pdpb::GetAllKeyspacesGcStatesResponse, ServerError> {
    let mut state = driver.gc_state()?;
    state.keyspace_scope = Some(pdpb::KeyspaceScope { keyspace_id: NULL_KEYSPACE });
    if exclude_barriers {
        state.gc_barriers.clear();
    }
    Ok(pdpb::GetAllKeyspacesGcStatesResponse { header: header(driver), gc_states: vec![state] })
}

pub(super) async fn advance_txn_safe_point(
    driver: &PlacementDriver,
    target: u64,
) -> Result<pdpb::AdvanceTxnSafePointResponse, ServerError> {
    let before = driver.gc_state()?;
    let new_txn_safe_point = driver.advance_for_client(target).await?;
    let lowest = before.gc_barriers.iter().min_by_key(|barrier| barrier.barrier_ts);
    let blocker_description = match lowest.filter(|barrier| barrier.barrier_ts < target) {
        _ if new_txn_safe_point >= target => String::new(),
        Some(barrier) => format!("GC barrier {:?} at {}", barrier.barrier_id, barrier.barrier_ts),
        None => {
            "a cursor of the change feed, or the target is above the newest timestamp".to_owned()
        }
    };
    Ok(pdpb::AdvanceTxnSafePointResponse {
        header: header(driver),
        old_txn_safe_point: before.txn_safe_point,
        new_txn_safe_point,
        blocker_description,
    })
}

/// Changes nothing: versions up to the transaction safe point are collected as soon as their locks are resolved.
pub(super) fn advance_gc_safe_point(
    driver: &PlacementDriver,
    target: u64,
) -> Result<pdpb::AdvanceGcSafePointResponse, ServerError> {
    let pdpb::GcState { txn_safe_point, gc_safe_point, .. } = driver.gc_state()?;
    if target > txn_safe_point {
        let why = format!(
            "[PD:gc:ErrGCSafePointExceedsTxnSafePoint] the target {target} is above the transaction safe point {txn_safe_point}"
        );
        return Ok(pdpb::AdvanceGcSafePointResponse {
            header: error_header(driver, why),
            ..Default::default()
        });
    }
    Ok(pdpb::AdvanceGcSafePointResponse {
        header: header(driver),
        old_gc_safe_point: gc_safe_point,
        new_gc_safe_point: gc_safe_point.max(target),
    })
}

pub(super) async fn set_barrier(
    driver: &PlacementDriver,
    barrier_id: String,
    barrier_ts: u64,
    ttl_seconds: i64,
) -> Result<pdpb::SetGcBarrierResponse, ServerError> {
    if ttl_seconds <= 0 {
        return Err(ServerError::Invalid(format!(
            "a GC barrier's TTL must be positive, but is {ttl_seconds} s"
        )));
    }
    // The result is above this barrier only if the barrier was below the safe point, and so was not recorded.
    let lowest =
        driver.service_safe_point(barrier_id.clone().into(), ttl_seconds, barrier_ts).await?;
    if lowest > barrier_ts {
        let why = format!(
            "[PD:gc:ErrGCBarrierTSBehindTxnSafePoint] the barrier {barrier_ts} is below the transaction safe point {lowest}"
        );
        return Ok(pdpb::SetGcBarrierResponse {
            header: error_header(driver, why),
            new_barrier_info: None,
        });
    }
    let new_barrier_info = Some(pdpb::GcBarrierInfo { barrier_id, barrier_ts, ttl_seconds });
    Ok(pdpb::SetGcBarrierResponse { header: header(driver), new_barrier_info })
}

pub(super) async fn delete_barrier(
    driver: &PlacementDriver,
    barrier_id: String,
) -> Result<pdpb::DeleteGcBarrierResponse, ServerError> {
    let mut barriers = driver.gc_state()?.gc_barriers.into_iter();
    let deleted_barrier_info = barriers.find(|barrier| barrier.barrier_id == barrier_id);
    driver.service_safe_point(barrier_id.into(), 0, 0).await?;
    Ok(pdpb::DeleteGcBarrierResponse { header: header(driver), deleted_barrier_info })
}
