//! Visits the ranges under a keyspace's prefixes, and runs a step at the leader of each.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::addressee::Addressee;
use cribwork_proto::cribwork::keyspaces::keyspaces_client::KeyspacesClient;
use cribwork_proto::cribwork::keyspaces::{StepRequest, StepResponse};
use cribwork_proto::kvrpcpb::DeleteRangeRequest;
use cribwork_rpc::ServerError;
use cribwork_types::keyspace::{FENCED_VERSION, KeyspaceId, Mode};
use cribwork_types::{Cf, RangeId, RuntimeExt, WriteBatch};

use crate::api::kv_client::InternalKvClient;
use crate::leader::{KeyspaceTerm, PlacementDriver};

/// How long one range may be unavailable.
const RANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff before a range is looked up again.
const RETRY: Duration = Duration::from_millis(25);

/// What is done to each range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Only looks for rows.
    Inspect,
    /// Makes its stores fetch the keyspaces again, and then looks for rows.
    Fence,
    /// The same, if it has never been fenced. A loss-of-quorum recovery can bring such a range back.
    FirstFence,
    ClearRaw,
    ClearTxn,
}

/// Runs `step` for every key under the prefixes of `id`. Returns true if it has found a row.
pub(super) async fn walk(
    term: &KeyspaceTerm,
    id: KeyspaceId,
    step: Step,
) -> Result<bool, ServerError> {
    let (kv, mut is_occupied) = (InternalKvClient::new(term.driver.clone()), false);
    let runtime = kv.runtime();
    let (mut at, mut deadline) = (Bytes::new(), runtime.now() + RANGE_TIMEOUT);
    for prefix in Mode::ALL.map(|mode| id.prefix(mode)) {
        let keys = prefix.span();
        // Every other step covers both prefixes in one visit of a range.
        at = if step == Step::ClearTxn { keys.start.clone() } else { at.max(keys.start.clone()) };
        while at < prefix.encoded_span().end {
            term.now().await?;
            let visit = async {
                if step != Step::ClearTxn {
                    return send(&term.driver, &at, id, step).await;
                }
                let (start_key, end_key) = (keys.start.clone(), keys.end.clone());
                let leader = kv.leader(&at).await?;
                leader
                    .send(DeleteRangeRequest { start_key, end_key, ..Default::default() })
                    .await?;
                Ok(StepResponse { end: leader.end().clone(), ..Default::default() })
            };
            match kv.with_timeout(visit).await {
                Ok(done) => {
                    is_occupied |= done.occupied;
                    at = if done.end.is_empty() { Bytes::from_static(b"\xFF") } else { done.end };
                    deadline = runtime.now() + RANGE_TIMEOUT;
                }
                Err(error) if runtime.now() >= deadline => {
                    tracing::warn!(%error, keyspace = id.0, ?step, "a range of a keyspace is unavailable");
                    return Err(ServerError::Timeout {
                        what: "a request to a range of the keyspace",
                    });
                }
                Err(_) => runtime.sleep(RETRY).await,
            }
        }
    }
    Ok(is_occupied)
}

/// Runs `step` in the range that contains `key`.
async fn send(
    driver: &PlacementDriver,
    key: &Bytes,
    id: KeyspaceId,
    step: Step,
) -> Result<StepResponse, ServerError> {
    let route = InternalKvClient::new(driver.clone()).find(key.clone(), false).await?;
    let (range, parts) = (&route.descriptor, driver.parts());
    if step == Step::FirstFence && range.epoch.version >= FENCED_VERSION {
        return Ok(StepResponse { end: range.span.end.clone(), ..Default::default() });
    }
    let (fence, clear_raw) =
        (matches!(step, Step::Fence | Step::FirstFence), step == Step::ClearRaw);
    let request = StepRequest { range: range.id.get(), id: id.0, fence, clear_raw };
    let store = route.leader.and_then(|leader| parts.addresses.get(leader.store));
    let store = store.ok_or_else(|| ServerError::NotFound("the range's leader".to_owned()))?;
    let mut client = KeyspacesClient::new(parts.peers.channel(&store.address).await?);
    let done = client
        .step(Addressee::store(driver.cluster(), store.id).request(request))
        .await?
        .into_inner();
    match done.start <= *key && (done.end.is_empty() || *key < done.end) {
        true => Ok(done),
        false => Err(ServerError::DirectoryGap),
    }
}

/// Runs a step in a range that this store leads.
pub(super) async fn run(
    driver: &PlacementDriver,
    request: StepRequest,
) -> Result<StepResponse, ServerError> {
    let (parts, range, id) = (driver.parts(), RangeId(request.range), KeyspaceId(request.id));
    let replica = parts.multi.replica(range).filter(|_| range != RangeId::PLACEMENT);
    let replica = replica.ok_or_else(|| ServerError::NotFound(format!("range {range}")))?;
    let fenced = match request.fence {
        true => replica.fence_keyspaces().await?,
        false => replica.descriptor(),
    };
    let handle = replica.read().await?;
    let span = fenced.span.intersection(&handle.descriptor.span);
    let (snapshot, within) = (handle.snapshot, span.clone());
    let search = move || {
        let mut used = Vec::new();
        for cf in Cf::DATA {
            for rows in id.rows(cf).map(|rows| rows.intersection(&within)) {
                if !rows.is_empty() && snapshot.uncached_cursor(cf, &rows).seek_to_first()? {
                    used.push((cf, rows));
                }
            }
        }
        Ok::<_, ServerError>(used)
    };
    let used = parts.runtime.blocking(search).await?;
    let (occupied, mut batch) = (!used.is_empty(), WriteBatch::new());
    for (cf, rows) in used {
        if request.clear_raw && matches!(cf, Cf::Raw | Cf::RawLock | Cf::RawWrite) {
            batch.delete_range(cf, rows);
        }
    }
    if !batch.is_empty() {
        replica.propose(&handle.token, batch).await?;
    }
    Ok(StepResponse { start: span.start, end: span.end, occupied })
}
