//! Who sent a request.

use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::{Caller, Rights, Tenant};
use cribwork_proto::keyspace::scope_of;
use cribwork_proto::kvrpcpb::{CommandPri, Context};
use cribwork_rpc::admission::Requester;
use cribwork_rpc::dialect::Dialect;

use crate::request::trace_parent::TraceParent;

/// The client of a request: how it interprets responses, and what it may do.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) dialect: Dialect,
    /// The client can leave a covering region by looking up a raw key. Known only for unary calls.
    pub(crate) accepts_raw_bounds: bool,
    /// `None` if nothing is checked: for a node, in process, or while `auth` is off.
    pub(crate) tenant: Option<Tenant>,
    /// The client's span. It is behind a pointer, because most requests have none and their futures hold an origin.
    pub(crate) parent: Option<Arc<TraceParent>>,
    /// Whose share of the node the request uses, and how long its caller waits.
    pub(crate) requester: Requester,
}

impl Origin {
    /// The origin of a request that `caller` sends now.
    pub(crate) fn new(dialect: Dialect, caller: Option<&Caller>) -> Self {
        let tenant = caller.and_then(Caller::tenant);
        Self {
            dialect,
            accepts_raw_bounds: false,
            tenant,
            parent: None,
            requester: Requester::default(),
        }
    }

    /// The origin of a request from this process.
    pub(crate) fn local() -> Self {
        Self::new(Dialect::Cribwork, None)
    }

    /// Selects the rights that apply to a request with this context.
    pub(crate) fn set_scope(&mut self, context: Option<&Context>) {
        if let Some(tenant) = &mut self.tenant {
            tenant.set_scope(scope_of(context));
        }
    }

    /// Takes the deadline and the priority from the context of a request that arrives `now`.
    pub(crate) fn set_urgency(&mut self, context: Option<&Context>, now: Duration) {
        let Some(context) = context else { return };
        if context.max_execution_duration_ms > 0 {
            self.requester
                .give_up_at(now + Duration::from_millis(context.max_execution_duration_ms));
        }
        self.requester.is_background |= context.priority == CommandPri::Low as i32;
    }

    /// True if the client's word on the outcome of a transaction counts for nothing, whatever its rights. With `auth` on,
    /// a tenant may have misled it: clients keep outcomes by start timestamp, and any user can lock its own keys with
    /// another's.
    pub(crate) fn may_be_misled(&self) -> bool {
        self.tenant.as_ref().is_some_and(Tenant::is_enforced)
    }

    /// The rights that limit which locks the client may see in full and decide; `None` if there is no limit.
    pub(crate) fn restriction(&self) -> Option<&Rights> {
        self.tenant.as_ref()?.restriction()
    }
}
