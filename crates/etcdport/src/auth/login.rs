//! Checks a password, and issues a token.

use cribwork_auth::accounts::AccountTable;
use cribwork_auth::audit::Outcome;
use cribwork_auth::change::password_of;
use cribwork_auth::{AuthMode, Denied, token};
use cribwork_etcd::Freshness;
use cribwork_proto::cribwork::namespaces::Account;
use cribwork_rpc::ServerError;
use cribwork_security::passwords::{Verdict, secret};
use cribwork_security::policy::refusal;
use tonic::{Code, Status};

use super::admission::{has_allowed_transport, is_certified_by_port};
use super::call::Call;
use super::errors::{Known, status};

impl Call {
    /// Returns a token of the namespace's user of this name and password, or else of the cluster's.
    pub(super) async fn log_in(&self, user: &str, text: String) -> Result<String, Status> {
        let (guard, session) = (self.node.guard(), &self.session);
        let is_in_cluster = session.has_tls() && password_of(&guard.policy(), user).is_some();
        if self.users.are_possible() && has_allowed_transport(guard, session) {
            let table = self.users.refresh(Freshness::Available).await?;
            if table.accounts().enabled {
                if let Some(account) = self.verify_own(&table, user, text.clone()).await? {
                    return self.issue_own(&table, account).await;
                }
                if !is_in_cluster || guard.authorizer.mode() != AuthMode::On {
                    self.audit_own(table.user(user), Outcome::Refused);
                    return Err(Known::AuthFailed.into());
                }
            }
        }
        if is_certified_by_port(session) && !is_in_cluster {
            return Err(Known::AuthNotEnabled.into());
        }
        self.log_in_to_cluster(user, text).await.map_err(status)
    }

    async fn verify_own<'t>(
        &self,
        table: &'t AccountTable,
        user: &str,
        text: String,
    ) -> Result<Option<&'t Account>, Status> {
        let account = table.user(user).filter(|it| !it.no_password);
        let hash = account.map_or(&[][..], |it| &it.password[..]);
        let verified = self.node.guard().passwords.verify_bcrypt(self.origin, text, hash);
        Ok(if verified.await.map_err(status)? { account } else { None })
    }

    fn audit_own(&self, account: Option<&Account>, outcome: Outcome) {
        // An unknown name may be a password that was typed into the wrong field.
        let user = account.map_or("an unknown user".to_owned(), |it| format!("user {:?}", it.name));
        // A failure is logged, and does not stop a login.
        _ = self.caller.audit(
            &self.path,
            &format!("namespace {}: {user}", self.namespace),
            outcome,
        );
    }

    /// The first login after authentication was enabled also stores the namespace's secret.
    async fn issue_own(&self, table: &AccountTable, account: &Account) -> Result<String, Status> {
        self.audit_own(Some(account), Outcome::Allowed);
        let (name, now_ms) = (&account.name, self.node.runtime().wall_ms());
        if let Some(token) = table.issue(name, now_ms) {
            return Ok(token);
        }
        let edit = self.users.edit(|_, next| {
            if next.enabled && next.token_key.is_empty() {
                next.token_key = secret(token::KEY_BYTES).map_err(status)?;
            }
            Ok(())
        });
        let table = edit.await?;
        let is_unchanged = table.user(name).is_some_and(|it| it.password == account.password);
        table.issue(name, now_ms).filter(|_| is_unchanged).ok_or_else(|| Known::AuthFailed.into())
    }

    async fn log_in_to_cluster(&self, user: &str, text: String) -> Result<String, ServerError> {
        let guard = self.node.guard();
        if !guard.takes_passwords(&self.session) {
            return Err(Known::AuthNotEnabled.into());
        }
        self.require_tls()?;
        let (verdict, stored) =
            guard.check_password(self.origin, &self.caller, &self.path, user, text).await?;
        match verdict {
            Verdict::Right => stored
                .and_then(|password| token::issue(&password, self.node.runtime().wall_ms()))
                .ok_or_else(|| Known::AuthFailed.into()),
            Verdict::Wrong => Err(Known::AuthFailed.into()),
            Verdict::TooSoon(pause) => Err(refusal(
                Code::ResourceExhausted,
                Denied::CODE,
                "too many wrong passwords for this user",
                &format!("try again in {} s", pause.as_secs() + 1),
            )),
        }
    }
}
