//! Identifies a caller among the namespace's own users, and checks its requests by etcd's rules.
//!
//! A certificate may name both a user of the cluster and one of the namespace, its *namesake*. A request that the
//! cluster's grants do not allow then runs as the namesake, so a user of the cluster takes no permission away.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_auth::accounts::{AccountTable, Claims, Permissions};
use cribwork_auth::audit::Outcome;
use cribwork_auth::{ANONYMOUS, Access, Caller, Need, Rights};
use cribwork_namespace::{Answer, Failure, FailureKind, Request, interval, is_serializable};
use cribwork_proto::etcd::etcdserverpb::TxnRequest;
use cribwork_proto::etcd::etcdserverpb::request_op::Request as Op;
use cribwork_rpc::admission::Permit;
use cribwork_types::{KeyRange, mutant};

use super::{Client, Freshness, rights};
use crate::route::Operation;

/// How often a request starts over because the accounts have changed meanwhile.
pub(super) const ATTEMPTS_MAX: usize = 256;

/// What a client of an etcd port has presented, as a request extension. Cheap to clone.
#[derive(Clone, Default)]
pub struct Credentials {
    proof: Option<Arc<Proof>>,
    /// Set if the cluster would not admit the client, so that it must be a user of the namespace. It names the client
    /// in the audit log, and its rights in the cluster are never used.
    pub outsider: Option<Caller>,
}

enum Proof {
    /// It is verified once, so that a stream outlasts its token's expiry.
    Token(Box<[u8]>, OnceLock<Claims>),
    /// The common name of a verified certificate.
    Certificate(String),
}

impl Credentials {
    /// A token takes precedence over the name in a verified certificate.
    pub fn new(token: Option<&[u8]>, certified: Option<&str>) -> Self {
        let token = token.map(|token| Proof::Token(token.into(), OnceLock::new()));
        let proof = token.or_else(|| certified.map(|name| Proof::Certificate(name.to_owned())));
        Self { proof: proof.map(Arc::new), outsider: None }
    }
}

/// An authenticated user of a namespace.
pub struct NamespaceUser<'t> {
    /// Its name.
    pub name: &'t str,
    /// What it may do.
    pub permissions: &'t Permissions,
}

fn denied() -> Failure {
    let hint = "the namespace's root adds a right with `etcdctl role grant-permission`";
    Failure::new(FailureKind::PermissionDenied, hint)
}

impl NamespaceUser<'_> {
    fn may_read(&self, key: &Bytes, range_end: &Bytes) -> bool {
        self.permissions.allows(Access::Read, &interval(key, range_end))
    }

    fn may_write(&self, key: &Bytes, range_end: &Bytes, reads_previous: bool) -> bool {
        self.permissions.allows(Access::Write, &interval(key, range_end))
            && (!reads_previous || self.may_read(key, range_end))
    }

    fn may_run(&self, txn: &TxnRequest) -> bool {
        let mut ops = txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
        txn.compare.iter().all(|it| self.may_read(&it.key, &it.range_end))
            && ops.all(|op| match op {
                Op::RequestRange(it) => self.may_read(&it.key, &it.range_end),
                Op::RequestPut(it) => self.may_write(&it.key, &Bytes::new(), it.prev_kv),
                Op::RequestDeleteRange(it) => self.may_write(&it.key, &it.range_end, it.prev_kv),
                Op::RequestTxn(inner) => self.may_run(inner),
            })
    }

    /// Checks a request, and returns the keys that its leases may have, if those are limited.
    fn admit(&self, request: &Request) -> Result<Option<Vec<KeyRange>>, Failure> {
        let (is_allowed, on_leases) = match request {
            _ if self.permissions.is_root => (true, None),
            Request::Range(it) => (self.may_read(&it.key, &it.range_end), None),
            Request::Put(it) => {
                let on_leases = (it.lease != 0).then_some(Access::Write);
                (self.may_write(&it.key, &Bytes::new(), it.prev_kv), on_leases)
            }
            Request::Delete(it) => (self.may_write(&it.key, &it.range_end, it.prev_kv), None),
            Request::Txn(txn) => (self.may_run(txn), Some(Access::Write)),
            Request::Compact(_) => (self.permissions.allows(Access::Write, &KeyRange::all()), None),
            Request::Revoke(_) | Request::KeepAlive(_) => (true, Some(Access::Write)),
            Request::TimeToLive(_) => (true, Some(Access::Read)),
            Request::Grant(_) | Request::Leases(_) | Request::Status(_) => (true, None),
            _ => (false, None),
        };
        if !is_allowed {
            return Err(denied());
        }
        let keys = on_leases.map(|access| self.permissions.intervals(access).to_vec());
        Ok(keys.filter(|keys| *keys != [KeyRange::all()]))
    }
}

impl Client {
    pub(super) fn outsider(&self) -> Option<&Caller> {
        self.credentials.as_ref()?.outsider.as_ref()
    }

    /// True if the cluster knows the caller by name, and enforces its rights.
    fn is_cluster_user(&self) -> bool {
        let named = self.caller.as_ref().filter(|it| it.identity().user != ANONYMOUS);
        named.and_then(Caller::tenant).is_some_and(|it| it.is_enforced())
    }

    /// The caller as a user of the namespace; `None` if it need not be one.
    pub(super) fn user<'t>(
        &'t self,
        table: &'t AccountTable,
    ) -> Result<Option<NamespaceUser<'t>>, Failure> {
        let Some(Credentials { proof, outsider }) = &self.credentials else { return Ok(None) };
        let is_enabled = table.accounts().enabled;
        if outsider.is_none() && (!is_enabled || self.is_cluster_user()) {
            return Ok(None);
        }
        let name = match proof.as_deref().ok_or(FailureKind::UserEmpty)? {
            Proof::Certificate(name) => name,
            Proof::Token(token, verified) => {
                let claims = verified.get().or_else(|| {
                    let (claims, now_ms) = (table.verify(token)?, self.parts().runtime.wall_ms());
                    let is_live =
                        self.hub.accounts.use_token(&claims.user, claims.expiry_ms, now_ms);
                    is_live.then(|| verified.get_or_init(|| claims))
                });
                &claims.filter(|it| table.upholds(it)).ok_or(FailureKind::InvalidToken)?.user
            }
        };
        let permissions = table.permissions(name).filter(|_| is_enabled).ok_or_else(denied)?;
        Ok(Some(NamespaceUser { name, permissions }))
    }

    /// The name in the caller's certificate, if it has sent no token and the cluster's rights apply to it.
    fn certified_name(&self) -> Option<(&Caller, &str)> {
        match self.credentials.as_ref()?.proof.as_deref()? {
            Proof::Certificate(name) if !mutant!("etcd-user-shadowed") => {
                Some((self.caller.as_ref()?, name))
            }
            _ => None,
        }
    }

    /// True if the caller may have a namesake, and the cluster would refuse what it `needs`. Nothing is audited.
    pub(super) fn needs_namesake(&self, needs: impl FnOnce(&Rights) -> Result<(), Need>) -> bool {
        let tenant = self.certified_name().and_then(|(caller, _)| caller.tenant());
        tenant.is_some_and(|it| it.restriction().is_some_and(|rights| needs(rights).is_err()))
    }

    /// The caller as its namesake, if this node's copy of the accounts has one.
    pub(super) fn known_namesake(&self) -> Option<Self> {
        let ((caller, name), table) = (self.certified_name()?, self.hub.accounts.table());
        table.permissions(name).filter(|_| table.accounts().enabled)?;
        let mut own = self.clone();
        own.caller = None;
        own.credentials.as_mut()?.outsider = Some(caller.named(format!("{}/{name}", self.name)));
        Some(own)
    }

    /// The same, after an update of the copy if it has none. Without a leader, the copy decides.
    pub(super) async fn namesake(&self) -> Option<Self> {
        if self.known_namesake().is_none() {
            _ = self.refresh_accounts(Freshness::Available).await;
        }
        self.known_namesake()
    }

    /// Checks that the caller may read `keys`, by the cluster's rights and this node's copy of the accounts.
    pub(crate) fn check_reads(&self, call: &str, keys: &KeyRange) -> Result<(), Failure> {
        if self.needs_namesake(|it| rights::on_keys(it, &self.name, Access::Read, keys))
            && let Some(own) = self.known_namesake()
        {
            return own.check_reads(call, keys);
        }
        self.check(call, Access::Read, keys)?;
        let table = self.hub.accounts.table();
        let checked = self.user(&table).and_then(|user| match user {
            Some(user) if !user.permissions.allows(Access::Read, keys) => Err(denied()),
            _ => Ok(()),
        });
        checked.map_err(|failure| self.audit_refusal(call, failure))
    }

    /// Checks that the caller has the role `root`, or need not be a user of the namespace.
    pub(super) fn check_root(&self, call: &str, table: &AccountTable) -> Result<(), Failure> {
        let checked = self.user(table).and_then(|user| match user {
            Some(user) if !user.permissions.is_root => {
                Err(Failure::new(FailureKind::PermissionDenied, "this call needs the role root"))
            }
            _ => Ok(()),
        });
        checked.map_err(|failure| self.audit_refusal(call, failure))
    }

    fn audit_refusal(&self, call: &str, failure: Failure) -> Failure {
        if let Some(caller) = self.outsider().or(self.caller.as_ref()) {
            // The refusal stands even if it cannot be recorded.
            _ = caller.audit(
                call,
                &format!("namespace {}: {failure}", self.name),
                Outcome::Refused,
            );
        }
        failure
    }

    /// Checks a request against this node's copy of the accounts, and runs it unless the head has a later one.
    pub(super) async fn ask_as_user(
        &self,
        operation: &mut Operation,
        permit: &mut Permit,
    ) -> Result<Answer, Failure> {
        let (by_cluster, mut is_refreshed) = (operation.lease_keys.take(), false);
        for _ in 0..ATTEMPTS_MAX {
            let (table, request) = (self.hub.accounts.table(), &operation.request);
            let version = table.accounts().version;
            match self.user(&table).and_then(|user| user.map_or(Ok(None), |it| it.admit(request))) {
                Ok(lease_keys) => operation.lease_keys = lease_keys.or_else(|| by_cluster.clone()),
                Err(failure) if is_refreshed => {
                    return Err(self.audit_refusal(rights::call_name(request), failure));
                }
                Err(_) => {
                    let freshness = match is_serializable(request) {
                        true => Freshness::Available,
                        false => Freshness::Current,
                    };
                    permit.leave_window();
                    Box::pin(self.refresh_accounts(freshness)).await?;
                    is_refreshed = true;
                    continue;
                }
            }
            if let Some(outsider) = self.outsider().filter(|_| operation.accounts.is_none()) {
                rights::audit(outsider, &self.name, request);
            }
            operation.accounts = self.credentials.is_some().then_some(version);
            match self.dispatch(self.source, operation, permit).await {
                Err(failure) if failure.kind == FailureKind::StaleAccounts => {}
                answer => return answer,
            }
            self.reach_accounts(version + 1).await?;
        }
        Err(FailureKind::StaleAccounts.into())
    }
}
