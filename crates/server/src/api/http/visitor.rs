//! [`Visitor`]: the client of a site's request, and the ways in which it can be authenticated.

use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::audit::{Identity, Outcome};
use cribwork_auth::rules::Rule;
use cribwork_auth::{Caller, Denied};
use cribwork_rpc::ServerError;
use cribwork_security::passwords::Verdict;
use cribwork_security::policy::TokenUser;
use cribwork_security::{Login, Proof, Session, check_rule};

use super::NodeHandle;

/// The result of checking a password.
pub enum PasswordCheck {
    /// It is the user's password.
    Right(Login),
    /// It is not, or there is no such user.
    Wrong,
    /// It was not checked, because the client must pause for this long.
    TooSoon(Duration),
}

/// The connection of a request, and the node that serves it. Cheap to clone.
#[derive(Clone)]
pub struct Visitor {
    pub(super) node: NodeHandle,
    pub(super) session: Arc<Session>,
    pub(super) is_on_site_port: bool,
}

impl Visitor {
    pub(super) fn new(node: NodeHandle, session: Arc<Session>) -> Self {
        Self { node, session, is_on_site_port: false }
    }

    /// The node that serves the request.
    pub fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// True if the client has a loopback address.
    pub fn is_local(&self) -> bool {
        self.session.host().to_canonical().is_loopback()
    }

    /// True if the connection uses TLS.
    pub fn has_tls(&self) -> bool {
        self.session.has_tls()
    }

    /// True if the connection may carry secrets: it uses TLS, or a [`SitePort`](super::SitePort).
    pub fn is_private(&self) -> bool {
        self.has_tls() || self.is_on_site_port
    }

    /// True if the client has sent a valid certificate.
    pub fn has_certificate(&self) -> bool {
        self.session.credentials().has_certificate()
    }

    /// The user of the client's certificate, or `anonymous`.
    pub fn user(&self) -> &str {
        self.session.user()
    }

    /// The session's own caller is not used, because a site's port may change its node between requests.
    fn own_caller(&self) -> Caller {
        self.node.guard().authorizer.authority.caller(self.session.identity(self.user()))
    }

    /// The caller of a request without a login; `None` if the TLS level or `auth` demands credentials that it lacks.
    pub fn caller(&self) -> Option<Caller> {
        self.node.guard().check_level(&self.session, Rule::User).ok()?;
        let caller = self.own_caller();
        let is_unknown = caller.tenant().is_some_and(|tenant| tenant.is_locked_out());
        (self.has_certificate() || !is_unknown).then_some(caller)
    }

    /// The caller of a request under `login`; `None` if that has ended, or the connection is not private.
    pub fn caller_of(&self, login: &Login) -> Option<Caller> {
        let guard = self.node.guard();
        (self.is_private() && guard.accepts(login)).then(|| {
            let serial = login.certificate().map(|it| it.info.serial.clone()).unwrap_or_default();
            let identity = Identity { serial, ..self.session.identity(login.user()) };
            guard.authorizer.authority.caller(identity)
        })
    }

    /// Checks that `caller` has what `rule` needs. A refusal is audited as `call`.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn authorize(caller: &Caller, rule: Rule, call: &str) -> Result<(), Denied> {
        check_rule(caller, rule, call)
    }

    /// Records in the audit log that `call` was refused.
    pub fn audit_refusal(&self, call: &str, why: &str) {
        // The refusal stands even if it cannot be recorded.
        _ = self.own_caller().audit(call, why, Outcome::Refused);
    }

    /// A login by the client's certificate, if it has one.
    pub fn certificate_login(&self) -> Option<Login> {
        let proof = Proof::Certificate(Box::new(self.session.certificate()?.clone()));
        Some(self.node.guard().open_login(self.user(), proof))
    }

    /// True if the connection is private, and some user has a password.
    pub fn can_use_password(&self) -> bool {
        self.is_private() && !self.node.guard().policy().passwords.is_empty()
    }

    /// Checks a password against the node's copy of the policy, and audits the attempt as `call`.
    ///
    /// # Errors
    /// [`ServerError::Busy`] if too many checks are waiting.
    pub async fn check_password(
        &self,
        call: &str,
        user: &str,
        text: String,
    ) -> Result<PasswordCheck, ServerError> {
        let (guard, caller) = (self.node.guard(), self.own_caller());
        Ok(
            match guard
                .check_password(self.session.host().into(), &caller, call, user, text)
                .await?
            {
                (Verdict::Right, Some(stored)) => PasswordCheck::Right(
                    guard.open_login(user, Proof::Password(TokenUser::of(&stored))),
                ),
                (Verdict::TooSoon(pause), _) => PasswordCheck::TooSoon(pause),
                _ => PasswordCheck::Wrong,
            },
        )
    }
}
