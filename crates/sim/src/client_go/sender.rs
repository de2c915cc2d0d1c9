//! Sends a request to the leader of its range, and retries it as client-go does.
//!
//! client-go repeats every request after an RPC error, writes included. A response without a command is an RPC error of
//! that one request. A region error says that the request had no effect, whatever its kind.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Command, CommandResponse, RangeLocation};
use cribwork_proto::errorpb;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{RangeDescriptor, ReplicaDescriptor, StoreId};

use super::call::{Backoff, Call};
use super::rpc::Rpc;
use super::stream::Stream;
use super::{GoClient, GoError};

/// Longer than a store waits for the outcome of a proposal, as client-go's 30 seconds are.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit that client-go names in the context of a write, milliseconds.
const EXECUTION_MAX_MS: u64 = 20_000;
/// Attempts on one route before the client looks the range up again.
const ATTEMPTS_MAX: usize = 6;
/// Longest delay of a request that arrives after the client has abandoned it, milliseconds.
const LATE_MAX_MS: u64 = 300;
/// Longest delay of a request under [`Quirk::HeldRequest`], milliseconds.
const HELD_MAX_MS: u64 = 1000;

/// Why a request has no response.
enum RpcError {
    /// The store is reachable, so the next attempt goes to it again.
    Request(&'static str),
    /// The next attempt goes to another replica.
    Store(&'static str),
}

/// Where the next attempt goes after a region error.
enum Next {
    Replica(ReplicaDescriptor),
    /// The route is stale.
    Relocate,
}

impl GoClient {
    /// Sends `request` to the range of `route`. `None` means that the route is stale: the caller locates its keys
    /// again.
    pub(super) async fn send<R: Rpc>(
        &self,
        call: &mut Call,
        route: &RangeLocation,
        request: &R,
    ) -> Result<Option<R::Response>, GoError> {
        let range = &route.range;
        let mut target = route.leader.or_else(|| range.voters().next());
        for _ in 0..ATTEMPTS_MAX {
            let Some(replica) = target else { break };
            let Some(stream) = self.stream(replica.store).await else { break };
            let command = addressed(request.clone(), range, replica, call.is_retry);
            target = match self.exchange(stream, command, call.rpc_error_percent).await {
                Ok(response) => match R::response(response) {
                    Some(Ok(response)) => {
                        self.routes.lock().set_leader(range.id, replica.store);
                        self.observe(&response);
                        return Ok(Some(response));
                    }
                    Some(Err(error)) => {
                        match self.on_region_error(call, range, replica, *error).await? {
                            Next::Replica(next) => Some(next),
                            Next::Relocate => return Ok(None),
                        }
                    }
                    None => {
                        let what = "a response belongs to another command than its request";
                        return Err(self.findings.violation(what.to_owned()));
                    }
                },
                Err(error) => {
                    call.rpc_errors += 1;
                    let (next, why) = match error {
                        RpcError::Request(why) => (replica, why),
                        RpcError::Store(why) => (successor(range, replica), why),
                    };
                    self.routes.lock().set_leader(range.id, next.store);
                    call.back_off(Backoff::Rpc, why).await?;
                    Some(next)
                }
            };
            call.is_retry = true;
        }
        self.routes.lock().forget(range.id);
        call.back_off(Backoff::Region, "no replica serves the range").await?;
        Ok(None)
    }

    /// Sends `request` to the range that holds `key`, wherever that is.
    pub(super) async fn send_to_key<R: Rpc>(
        &self,
        call: &mut Call,
        key: &[u8],
        request: &R,
    ) -> Result<R::Response, GoError> {
        loop {
            let route = self.locate(call, key).await?;
            if let Some(response) = self.send(call, &route, request).await? {
                return Ok(response);
            }
        }
    }

    /// Sends one request to each range of `keys`, beginning with the range of the first key. Returns each response with
    /// the keys of its request.
    pub(super) async fn send_to_keys<R: Rpc>(
        &self,
        call: &mut Call,
        mut keys: Vec<Bytes>,
        request: impl Fn(Vec<Bytes>) -> R,
    ) -> Result<Vec<(Vec<Bytes>, R::Response)>, GoError> {
        let mut responses = Vec::new();
        while let Some((route, batch)) = self.group(call, keys.clone()).await?.into_iter().next() {
            if let Some(response) = self.send(call, &route, &request(batch.clone())).await? {
                keys.retain(|key| !batch.contains(key));
                responses.push((batch, response));
            }
        }
        Ok(responses)
    }

    /// One attempt. An injected RPC error either loses the response, or has the request arrive after the error.
    async fn exchange(
        &self,
        stream: Stream,
        command: Command,
        rpc_error_percent: u64,
    ) -> Result<CommandResponse, RpcError> {
        let (fails, is_late, late_by, held_for) = {
            let mut random = self.random.lock();
            let (fails, is_late) = (random.chance(rpc_error_percent), random.chance(25));
            (fails, is_late, random.millis(0..LATE_MAX_MS), random.millis(0..HELD_MAX_MS))
        };
        if strikes(Quirk::HeldRequest) {
            tokio::time::sleep(held_for).await;
        }
        if fails && is_late {
            tokio::spawn(async move {
                tokio::time::sleep(late_by).await;
                stream.call(command).await
            });
            return Err(RpcError::Request("the request is late"));
        }
        match tokio::time::timeout(RPC_TIMEOUT, stream.call(command)).await {
            Ok(Ok(_)) if fails => Err(RpcError::Request("the response is lost")),
            Ok(Ok(Some(response))) => Ok(response),
            Ok(Ok(None)) => {
                self.findings.count("empty_responses");
                Err(RpcError::Request("the response has no command"))
            }
            Ok(Err(why)) => Err(RpcError::Store(why)),
            Err(_) => Err(RpcError::Store("the request timed out")),
        }
    }

    /// Reacts to the region error of `replica`.
    async fn on_region_error(
        &self,
        call: &mut Call,
        range: &RangeDescriptor,
        replica: ReplicaDescriptor,
        error: errorpb::Error,
    ) -> Result<Next, GoError> {
        if error.raft_entry_too_large.is_some() {
            self.observe(&error.message);
            return Err(GoError::Failed(error.message));
        }
        let is_stale = error.epoch_not_match.is_some()
            || error.region_not_found.is_some()
            || error.key_not_in_region.is_some()
            || error.store_not_match.is_some()
            || error.mismatch_peer_id.is_some();
        let next = match error.not_leader.map(|hint| hint.leader) {
            Some(Some(leader)) => {
                range.replica_on(StoreId(leader.store_id)).map_or(Next::Relocate, Next::Replica)
            }
            Some(None) => Next::Replica(successor(range, replica)),
            None if is_stale => Next::Relocate,
            None => Next::Replica(replica),
        };
        if matches!(next, Next::Relocate) {
            let mut routes = self.routes.lock();
            routes.forget(range.id);
            let current = error.epoch_not_match.into_iter().flat_map(|it| it.current_regions);
            let current = current.filter_map(|region| RangeDescriptor::try_from(region).ok());
            // A replica that lags names ranges that are older than the route.
            for newer in current.filter(|it| it.epoch.version >= range.epoch.version) {
                routes
                    .learn(RangeLocation { leader: newer.replica_on(replica.store), range: newer });
            }
        }
        call.back_off(Backoff::Region, &error.message).await?;
        Ok(next)
    }
}

/// `request` with the context for `replica`.
fn addressed<R: Rpc>(
    mut request: R,
    range: &RangeDescriptor,
    replica: ReplicaDescriptor,
    is_retry: bool,
) -> Command {
    let context = request.context();
    context.region_id = range.id.get();
    context.region_epoch = Some(range.epoch.into());
    context.peer = Some(replica.into());
    context.max_execution_duration_ms = EXECUTION_MAX_MS;
    context.is_retry_request = is_retry;
    request.into_command()
}

/// The voter that follows `replica` in the range's list.
fn successor(range: &RangeDescriptor, replica: ReplicaDescriptor) -> ReplicaDescriptor {
    let later = range.voters().skip_while(|voter| voter.id != replica.id).nth(1);
    later.or_else(|| range.voters().next()).unwrap_or(replica)
}
