//! Exports the policy for a backup, and imports it in a restore.

use bytes::Bytes;
use cribwork_auth::change::uses_etcd;
use cribwork_proto::cribwork::security::{ImportPolicyRequest, Policy, TlsLevel};
use cribwork_rpc::{ServerError, detached};
use cribwork_security::policy::{check_growth, level_of};

use super::restored::{checked, restored};
use super::{Edit, PolicyChange, refused};

impl PolicyChange {
    /// The stored policy. The keys of tokens are left out, or a reader of the backup could log in as any user.
    pub(in crate::api) async fn export(self) -> Result<Policy, ServerError> {
        let mut policy = self.current().await?;
        if level_of(&policy).max(self.node.guard.level()) >= TlsLevel::Peers {
            self.require_certificate("backing up users and passwords")?;
        }
        policy.passwords.iter_mut().for_each(|password| password.token_key = Bytes::new());
        Ok(policy)
    }

    /// As [`Self::run`], for the policy of a backup.
    pub(in crate::api) async fn run_import(
        self,
        request: ImportPolicyRequest,
    ) -> Result<(), ServerError> {
        let runtime = self.node.runtime.clone();
        detached(&*runtime, Box::pin(async move { self.import(request).await })).await
    }

    async fn import(&self, request: ImportPolicyRequest) -> Result<(), ServerError> {
        let ImportPolicyRequest { policy, replace, dry_run } = request;
        let missing = || ServerError::Invalid("the request has no policy".to_owned());
        let (source, current) = (checked(policy.ok_or_else(missing)?)?, self.current().await?);
        let next = restored(&current, &source, replace)?;
        self.check_import(&current, &next).await?;
        if dry_run {
            return Ok(());
        }
        if level_of(&next) > level_of(&current) {
            self.set_level(level_of(&next)).await?;
        }
        // The level has its own steps, which this edit must not skip.
        let apply = Box::new(move |base: &Policy| match restored(base, &source, replace)? {
            next if next.tls == base.tls => Ok(next),
            _ => Err(refused("the setting tls was lowered meanwhile", "run the command again")),
        });
        self.publish(Edit { apply, needs_peers: false, is_removal: false }, None).await.map(drop)
    }

    /// Makes the checks of all steps before the first, so that a refusal changes nothing.
    async fn check_import(&self, current: &Policy, next: &Policy) -> Result<(), ServerError> {
        let revoked = &next.revoked[current.revoked.len()..];
        if level_of(next).max(self.node.guard.level()) >= TlsLevel::Peers || !revoked.is_empty() {
            self.require_certificate("restoring users, revocations or the settings auth and tls")?;
        }
        if level_of(next) >= TlsLevel::Peers && level_of(current) < TlsLevel::Peers {
            self.check_handshakes().await?;
        }
        if !revoked.is_empty() {
            self.check_unused(revoked).await.map_err(|error| match error {
                ServerError::Invalid(why) => refused(
                    format!("the backup revokes a certificate that is in use: {why}"),
                    "issue a new one with `cribwork cert`",
                ),
                error => error,
            })?;
        }
        if uses_etcd(next) && !uses_etcd(current) {
            self.await_etcd_level().await?;
        }
        check_growth(current, next)?;
        self.check_outcome(next)
    }
}
