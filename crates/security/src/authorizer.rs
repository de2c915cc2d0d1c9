//! [`Authorizer`]: checks calls against their users' rights, and keeps the audit log.

use std::path::Path;
use std::sync::Arc;

use cribwork_auth::audit::AuditFailed;
use cribwork_auth::rules::Rule;
use cribwork_auth::{
    ANONYMOUS, AuditedCall, AuthMode, Authority, Caller, Denied, Need, Right, Rights, Tenant,
    mode_of,
};
use cribwork_config::SecurityConfig;
use cribwork_proto::cribwork::security::Policy;
use cribwork_rpc::ServerError;
use cribwork_types::{Runtime, redact};
use prometheus_client::registry::Registry;

use super::audit_log::AuditLog;
use super::session::Session;

/// What `rule` needs beyond an existing user.
fn needs(rule: Rule, rights: &Rights) -> Result<(), Need> {
    match rule {
        Rule::Open | Rule::Connected | Rule::User | Rule::Data => Ok(()),
        Rule::Cluster(right) => rights.check_cluster(right),
        // A change is checked again once the request has been read.
        Rule::Setting => rights.check_cluster(Right::Monitor),
        Rule::Node => Err(Need::Node),
    }
}

/// Checks a call against the rights of its user.
pub fn check_rule(caller: &Caller, rule: Rule, call: &str) -> Result<(), Denied> {
    caller.check(call, |rights| needs(rule, rights))
}

/// Checks a call against the rights of its user, and counts its connection.
pub(super) fn admit_tenant(tenant: &Tenant, rule: Rule, call: &str) -> Result<(), ServerError> {
    tenant.check(call, |rights| needs(rule, rights))?;
    Ok(tenant.count_connection()?)
}

/// Checks calls against their users' rights.
pub struct Authorizer {
    pub authority: Arc<Authority>,
    log: Arc<AuditLog>,
    /// Redaction is on exactly while `auth` is not off.
    redacts_with_auth: bool,
}

impl Authorizer {
    /// `data_dir` is `None` if the store is not in a directory.
    pub(crate) fn new(
        config: &SecurityConfig,
        data_dir: Option<&Path>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        let log = Arc::new(AuditLog::new(config.audit_log.clone(), data_dir, runtime));
        config.redact.into_iter().for_each(redact::set_enabled);
        // Redaction is process-wide, so a node that cannot have `auth` must not turn it off for the others.
        let redacts_with_auth = config.redact.is_none() && matches!(config.paths(), Ok(Some(_)));
        Self { authority: Authority::new(log.clone()), log, redacts_with_auth }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        self.log.metrics.register(registry);
    }

    /// Opens the audit log again.
    pub(super) fn reopen(&self) -> Result<(), ServerError> {
        let unusable =
            |error| ServerError::Config(format!("cannot open the file of --audit-log: {error}"));
        self.log.reopen().map_err(unusable)
    }

    pub(super) fn install(&self, policy: Arc<Policy>) {
        let is_on = mode_of(&policy) != AuthMode::Off;
        if self.redacts_with_auth && is_on != (self.mode() != AuthMode::Off) {
            redact::set_enabled(is_on);
        }
        self.log.set_auth(is_on);
        self.log.metrics.policy_version.set(policy.version as i64);
        self.authority.install(policy);
    }

    pub fn mode(&self) -> AuthMode {
        self.authority.table().mode()
    }

    /// True if a caller without a certificate is a user.
    pub(super) fn admits_anonymous(&self) -> bool {
        let table = self.authority.table();
        table.mode() == AuthMode::On && table.rights(ANONYMOUS).is_some()
    }

    pub fn caller<'s>(&self, session: &'s Session) -> &'s Caller {
        session.caller(&self.authority)
    }

    /// Checks a call that the TLS level has admitted. Returns false if it runs although its caller may be unknown.
    pub(super) fn admit(
        &self,
        session: &Session,
        rule: Rule,
        call: &str,
    ) -> Result<bool, ServerError> {
        match (rule, self.caller(session).tenant()) {
            (Rule::Open, _) | (Rule::Connected, Some(_)) => return Ok(false),
            // TiKV's clients retry a status, so these calls are refused in their responses.
            (Rule::Data, Some(it))
                if it.is_locked_out() && session.credentials().has_certificate() =>
            {
                session.record_unknown_user();
                return Ok(false);
            }
            (_, Some(tenant)) => admit_tenant(&tenant, rule, call)?,
            (_, None) => {}
        }
        Ok(true)
    }

    /// True if `session` has the right `monitor`, or needs none. Nothing is audited.
    pub(super) fn may_monitor(&self, session: &Session) -> bool {
        let table = self.authority.table();
        let rights = table.rights(session.user());
        table.mode() != AuthMode::On
            || rights.is_some_and(|it| it.check_cluster(Right::Monitor).is_ok())
    }

    /// Records durably that `caller` starts a call.
    pub async fn audit_start(
        &self,
        caller: &Caller,
        call: &str,
        target: &str,
    ) -> Result<AuditedCall, AuditFailed> {
        self.log.clone().start_call(caller.clone(), call.to_owned(), target.to_owned()).await
    }

    /// Writes the counts of repeated events whose period is over, or with `all` every count.
    pub fn flush_audit(&self, all: bool) {
        self.log.flush_repeats(all);
    }
}
