//! Adds the cluster's settings and security policy to a backup, or records why they are left out.

use std::collections::BTreeMap;

use cribwork_client::ClientError;
use cribwork_types::mutant;

use super::job::Job;
use super::users;
use crate::chain::Link;
use crate::cluster::records::{AUTH_ON, User, is_blank, is_refused, values};
use crate::format::{Details, Manifest, Omission, OmissionKind, SavedKeyspace, Security};

impl Job<'_> {
    /// Fills in the settings of `manifest`, and returns its details. `base` is the backup that an increment continues,
    /// and `omitted` are the namespaces that it lacks.
    pub(super) async fn add_records(
        &self,
        manifest: &mut Manifest,
        base: Option<&Link>,
        omitted: Vec<Omission>,
        keyspaces: Vec<SavedKeyspace>,
    ) -> Result<Details, ClientError> {
        let (user, mut details) =
            (self.cluster.user().await?, Details { omitted, keyspaces, ..Details::default() });
        manifest.settings = self.settings(&user).await?;
        if self.has_all_keys() {
            match self.security(&user, manifest.number, base).await? {
                Ok(security) => details.security = security,
                Err(why) => details.omitted.push(Omission::new(OmissionKind::Security, None, why)),
            }
            if !user.may_monitor() {
                let why = user.lacks("monitor");
                details.omitted.push(Omission::new(OmissionKind::Setting, None, why));
            }
        }
        users::add(&*self.namespaces, manifest, base, &mut details).await?;
        if mutant!("omission-unrecorded") {
            details.omitted.clear();
        }
        details.complete(manifest, &self.repository.keys);
        Ok(details)
    }

    /// True if the settings, the policy or a namespace's users differ from those in `base`.
    pub(super) async fn have_records_changed(&self, base: &Link) -> Result<bool, ClientError> {
        let user = self.cluster.user().await?;
        // They also count as changed if the job has read an encrypted manifest, and so does not know them.
        if self.settings(&user).await? != base.settings {
            return Ok(true);
        }
        if users::have_changed(&*self.namespaces, base).await? {
            return Ok(true);
        }
        let is_new = |it: &SavedKeyspace| !base.details.keyspaces.contains(it);
        if self.has_keyspaces && self.keyspaces_since(base.ts, base.ts).await?.iter().any(is_new) {
            return Ok(true);
        }
        let is_included = self.has_all_keys() && !base.details.omits(OmissionKind::Security);
        Ok(is_included && user.is_known() && !self.is_policy_as_in(&user, base).await?)
    }

    /// If the user may not read them, then `auth` is on. A restore must know that much.
    async fn settings(&self, user: &User) -> Result<BTreeMap<String, String>, ClientError> {
        let only_auth = || BTreeMap::from([(AUTH_ON.0.to_owned(), AUTH_ON.1.to_owned())]);
        Ok(self.cluster.settings(user).await?.map_or_else(only_auth, |it| values(&it)))
    }

    /// The policy's entry in backup `number`, or why there can be none.
    async fn security(
        &self,
        user: &User,
        number: u64,
        base: Option<&Link>,
    ) -> Result<Result<Option<Security>, String>, ClientError> {
        if !user.is_known() {
            return Ok(Ok(None));
        }
        if !user.is_admin() {
            return Ok(Err(user.lacks("admin")));
        }
        // An export is audited, and increments follow each other every few seconds.
        if let Some(base) = base
            && self.is_policy_as_in(user, base).await?
        {
            return Ok(Ok(base.details.security.clone()));
        }
        let admin = &self.cluster.admin;
        match self.cluster.retry(|| admin.export_policy()).await {
            Ok(policy) => Ok(Ok((!is_blank(&policy)).then(|| Security::new(&policy, number)))),
            Err(error) if is_refused(&error) => {
                let policy = self.cluster.retry(|| admin.security_policy()).await;
                let why = match &error {
                    _ if policy.is_ok_and(|it| is_blank(&it)) => return Ok(Ok(None)),
                    ClientError::Refused { server_code, .. }
                        if server_code.is_empty() || error.is_denied() =>
                    {
                        "the node runs an older build, which cannot export them".to_owned()
                    }
                    _ => error.to_string(),
                };
                Ok(Err(why))
            }
            Err(error) => Err(error),
        }
    }

    async fn is_policy_as_in(&self, user: &User, base: &Link) -> Result<bool, ClientError> {
        if !user.is_admin() {
            return Ok(false);
        }
        let policy = self.cluster.retry(|| self.cluster.admin.security_policy()).await?;
        // The node's copy may be behind the stored policy.
        Ok(match &base.details.security {
            Some(security) => policy.version <= security.version,
            None => is_blank(&policy),
        })
    }
}
