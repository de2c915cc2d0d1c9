//! What `restore` deletes or replaces in its target.

use cribwork_backup::{
    Choice, NamespaceOptions, Records, RestoredSetting, Scope, Selection,
    unfinished_namespace_restores, unfinished_restore,
};
use cribwork_client::Client;

use super::Command;
use crate::commands::etcd::replace::{add_contents, add_replacement};
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;

impl Command<'_> {
    /// Confirms what the restore replaces. `only` is the one namespace that is restored, if any.
    pub(super) async fn confirm(
        &self,
        client: &Client,
        selection: &Selection,
        scope: Scope<'_>,
        only: Option<&NamespaceOptions>,
        records: &Records,
    ) -> Result<(), Failure> {
        let (global, (security, settings)) = (&self.context.global, self.choices);
        let mut plan = Plan::in_cluster(global);
        if !matches!(scope, Scope::Keys(_)) && (self.replace || self.consent.reviews()) {
            let planned = self.repository.plan_replacements(selection, client, only, self.replace);
            for it in self.conclude(planned.await)? {
                add_replacement(&mut plan, &it, "the namespace in the backup", self.allow_empty)?;
            }
        }
        if let Some(source) = records.security.as_ref().filter(|_| security == Choice::Replace) {
            if source.users + source.roles + source.passwords + source.revocations == 0 {
                let own = client.admin().security_policy().await?;
                if own.users.len() + own.roles.len() + own.revoked.len() > 0 {
                    let data = "the cluster's users, roles and revocations";
                    self.allow_empty.check("the security policy in the backup", data)?;
                }
            }
            let what = "all users, roles, passwords and revocations";
            plan.replace(format!("{what} with those of backup {}", source.backup), None);
        }
        if settings == Choice::Replace {
            for RestoredSetting { name, was, value } in &records.settings {
                plan.replace(format!("the value {was} of setting {name} with {value}"), None);
            }
        }
        self.consent.announce(global, &plan)
    }
}

pub(super) async fn of_cancel(context: &Context) -> Result<Plan, Failure> {
    let (client, mut plan) = (context.connect().await?, Plan::in_cluster(&context.global));
    if let Some(unfinished) = unfinished_restore(&client).await? {
        plan.delete(format!("the record of {unfinished}"), None);
    }
    for found in unfinished_namespace_restores(&client, &context.runtime).await? {
        plan.delete(format!("the unfinished restore of etcd namespace {}", found.name), None);
        add_contents(&mut plan, &found);
    }
    Ok(plan)
}
