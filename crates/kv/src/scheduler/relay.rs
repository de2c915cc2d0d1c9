//! Serves client-go at a follower when it ignores the leader hint.
//!
//! When a store fails, client-go up to v2.0.7 asks PD about it once. If that call fails too, it treats the store as
//! unreachable for 30 s, even after the store has returned and leads ranges again. Here the store and PD are one
//! process, so that is the usual case after a restart of the placement leader. The client then retries at the
//! followers.
//!
//! So a follower serves a *retry* from client-go: a read as a follower read, a write by relaying it to the leader. A
//! first attempt always gets the hint, so a client that follows hints goes back to the leader by itself.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::ON_BEHALF_HEADER;
use cribwork_proto::kvrpcpb::Context;
use cribwork_rpc::dialect::Dialect;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{ReplicaDescriptor, RuntimeExt};
use tonic::Request;

use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::trace::Stage;

/// `Context.request_source` of a relayed write. The leader responds to it by TiKV's rules, and does not relay it again.
pub(crate) const RELAYED: &str = "cribwork-relay";
/// How long the leader may take. A pessimistic lock waits there for up to a second.
const RELAY_LIMIT: Duration = Duration::from_secs(2);

/// True if a follower has relayed this request.
pub(crate) fn is_relayed(context: Option<&Context>) -> bool {
    context.is_some_and(|context| context.request_source == RELAYED)
}

impl Scheduler {
    /// The leader, if the request is client-go's retry at a follower that knows a live one.
    pub(crate) fn ignored_leader(
        &self,
        context: Option<&Context>,
        dialect: Dialect,
    ) -> Option<ReplicaDescriptor> {
        let retry = context.filter(|context| dialect == Dialect::Go && context.is_retry_request)?;
        let replica = self.target(Some(retry)).ok()?.replica;
        let leader = replica.leader().leader.filter(|_| !replica.is_withdrawn())?;
        (leader.store != self.store && self.multi.store_is_live(leader.store)).then_some(leader)
    }

    /// Serves a command at a follower of `leader`.
    pub(crate) async fn serve_for<C: Command>(
        self: &Arc<Self>,
        leader: ReplicaDescriptor,
        mut command: C,
        origin: &Origin,
    ) -> Result<C::Response, Failure> {
        let Some(send) = C::RELAY else {
            if let Some(context) = command.context_mut() {
                context.replica_read = true;
            }
            return self.run_in_scope(command, origin).await;
        };
        #[expect(clippy::disallowed_methods, reason = "the client receives the whole response")]
        let client = self.ranges.store_client(leader.store).await;
        let Ok(client) = client else {
            return self.run_in_scope(command, origin).await;
        };
        if let Some(context) = command.context_mut() {
            (context.peer, context.request_source) = (Some(leader.into()), RELAYED.to_owned());
            context.cluster_id = self.cluster.get();
        }
        self.metrics.relayed_writes.inc();
        let mut request = Request::new(command);
        // The leader applies the lock rule, so it has to know the user.
        if let Some(tenant) = &origin.tenant {
            let unnamed = |_| Failure::Internal("cannot name the user of a relayed write".into());
            let user = tenant.caller().header().parse().map_err(unnamed)?;
            request.metadata_mut().insert(ON_BEHALF_HEADER, user);
        }
        let call = send(client.max_decoding_message_size(MESSAGE_BYTES_MAX), request);
        let call = pin!(self.runtime.timeout(RELAY_LIMIT, call));
        let why = match Stage::Replication.wait(call).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => status.message().to_owned(),
            Err(timed_out) => timed_out.to_string(),
        };
        Err(Failure::RelayFailed(format!("relayed to store {}: {why}", leader.store)))
    }
}
