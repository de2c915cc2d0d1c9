//! Decides which settings and security records a restore applies, and applies them.
//!
//! They come before any data, so that no client sees data that the source would have refused it.

use std::collections::BTreeMap;

use cribwork_client::proto::admin::Setting;
use cribwork_client::proto::security::{
    AuthMode, ImportPolicyRequest, Policy, Right, Space, TlsLevel,
};
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, mutant};
use futures_util::{StreamExt, stream};
use serde::Serialize;

use crate::chain::Selection;
use crate::cluster::records::{AUTH_ON, TLS_REQUIRED, User, is_refused, values};
use crate::cluster::{Cluster, RESTORE_KEY};
use crate::error::{BackupError, Refusal};
use crate::format::{Omission, OmissionKind, Stored, names, spans};
use crate::repository::{CONCURRENT_FILES, Repository};

/// Settings that are never restored as settings: those of the security policy, and the state of an upgrade.
const NOT_SETTINGS: [&str; 3] = [AUTH_ON.0, TLS_REQUIRED.0, "hold_features"];
/// Settings whose right value depends on the target's nodes and disks.
const OF_HARDWARE: [&str; 2] = ["replication_factor", "disk_reserve"];

/// What the setting of a placement rule starts with. A cluster lists only the rules that it has.
const RULE_PREFIX: &str = "rule.";

/// What a restore does with one kind of the target's records.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Choice {
    /// A restore of all keys into another cluster applies the backup's, but overwrites none of the target's own.
    #[default]
    Auto,
    /// The backup's replace the target's.
    Replace,
    /// The target's stay as they are.
    Keep,
}

/// What a restore covers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum Scope<'s> {
    /// All that the backup has.
    All,
    /// These keys, and no etcd namespace.
    Keys(&'s [KeyRange]),
    /// One etcd namespace, by its name in the target.
    Namespace(&'s str),
}

/// What a restore changes besides keys.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// `None` if the target keeps its policy.
    pub security: Option<RestoredSecurity>,
    /// The settings that change.
    pub settings: Vec<RestoredSetting>,
    /// What the target will lack, compared with the source.
    pub omitted: Vec<Omission>,
    import: Option<ImportPolicyRequest>,
    /// True if the target is not the backup's own cluster.
    pub(super) is_foreign: bool,
}

/// The security records of a restore.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoredSecurity {
    /// The backup at whose time they were current.
    pub backup: u64,
    /// The number of users.
    pub users: usize,
    /// The number of roles.
    pub roles: usize,
    /// The number of passwords.
    pub passwords: usize,
    /// The number of revoked certificates.
    pub revocations: usize,
}

/// A setting that a restore changes.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RestoredSetting {
    /// The setting.
    pub name: String,
    /// The target's value before.
    pub was: String,
    /// The backup's value.
    pub value: String,
}

/// What the chain knows about the source's security.
struct Source {
    /// The newest policy, and the number of its backup.
    policy: Option<(Policy, u64)>,
    /// Why there is none, or no newer one.
    omitted: Option<String>,
    /// True if a later backup may have taken rights away, and cannot be read.
    is_hidden: bool,
    is_auth_on: bool,
    is_tls_required: bool,
}

fn has(settings: &BTreeMap<String, String>, (name, value): (&str, &str)) -> bool {
    settings.get(name).is_some_and(|it| it == value)
}

fn security_omitted(why: impl Into<String>) -> Omission {
    Omission::new(OmissionKind::Security, None, why)
}

/// The settings as of the selected backup. An increment of an older build has them only with raw keys.
fn selected_settings(selection: &Selection) -> &BTreeMap<String, String> {
    let own = &selection.backup.settings;
    if own.is_empty() { &selection.raw.settings } else { own }
}

/// The keys that a restore writes, as grants name them.
fn written(selection: &Selection, scope: Scope<'_>) -> Vec<(Space, KeyRange)> {
    let namespace =
        |name: &str| (Space::Etcd, KeyRange::new(format!("{name}/"), format!("{name}0")));
    let (spans, namespaces) = match scope {
        Scope::All => (&selection.full.spans[..], &selection.backup.namespaces[..]),
        Scope::Keys(spans) => (spans, &[][..]),
        Scope::Namespace(name) => return vec![namespace(name)],
    };
    let mut written = vec![(Space::Txn, KeyRange::new(RESTORE_KEY, [RESTORE_KEY, &[0]].concat()))];
    written.extend(
        spans.iter().flat_map(|it| [Space::Txn, Space::Raw].map(|space| (space, it.clone()))),
    );
    written.extend(namespaces.iter().map(|it| namespace(&it.name)));
    written
}

impl Repository {
    /// Decides what a restore does with the target's security records and settings. It changes nothing.
    ///
    /// # Errors
    /// `CW-BACKUP-SECURITY` if the data would be open to a client that the source refused, or the target's own users
    /// would be overwritten unasked.
    #[doc(hidden)]
    pub async fn plan_records(
        &self,
        selection: &Selection,
        client: &Client,
        scope: Scope<'_>,
        (security, settings): (Choice, Choice),
    ) -> Result<Records, BackupError> {
        self.require_key(&selection.backup)?;
        let cluster = Cluster::new(client, &self.runtime);
        let is_foreign =
            cluster.retry(|| client.cluster_id()).await?.get() != selection.full.cluster_id;
        let is_whole = match scope {
            Scope::All => selection.full.spans == [KeyRange::all()],
            Scope::Keys(keys) => spans::normalize(keys) == [KeyRange::all()],
            Scope::Namespace(_) => false,
        };
        let mut records = Records { is_foreign, ..Records::default() };
        let selected = self.stored(selection.backup.number).await?;
        let omitted =
            |kind| selected.details.omitted.iter().filter(move |it| it.kind == kind).cloned();
        if matches!(scope, Scope::All) {
            records.omitted.extend(omitted(OmissionKind::Namespace));
            records.omitted.extend(omitted(OmissionKind::Keyspace));
        }
        // The backup's own cluster has newer records than any backup.
        let is_due = |choice| choice == Choice::Replace || (choice == Choice::Auto && is_foreign);
        if !is_due(security) && !is_due(settings) {
            return Ok(records);
        }
        let user = cluster.user().await?;
        let own = cluster.settings(&user).await?;
        let target = Target { cluster: &cluster, user, settings: own.unwrap_or_default() };
        if is_due(security) {
            let source = self.source(selection).await?;
            target.plan_security(source, security, is_whole, &mut records).await?;
            let mut written = written(selection, scope);
            if is_whole && !selected.details.keyspaces.is_empty() {
                written.push((Space::Keyspace, KeyRange::all()));
            }
            target.check_writes(&records, &written)?;
        }
        if is_due(settings) && (is_whole || settings == Choice::Replace) {
            records.omitted.extend(omitted(OmissionKind::Setting));
            target.plan_settings(selected_settings(selection), settings, &mut records);
        }
        Ok(records)
    }

    /// Uses the newest backup that has the policy, also for a restore to an earlier time: a right that was taken away
    /// since stays away.
    async fn source(&self, selection: &Selection) -> Result<Source, BackupError> {
        let mut numbers = self.numbers().await?;
        numbers.retain(|number| *number >= selection.full.number);
        if mutant!("restore-older-rights") {
            numbers.retain(|number| *number <= selection.backup.number);
        }
        let reads = numbers.into_iter().rev().map(|number| self.stored(number));
        let mut reads = stream::iter(reads).buffered(CONCURRENT_FILES);
        let (mut policy, mut lack, mut settings) = (None, None, None);
        let (mut damaged, mut locked) = (None, None);
        while let Some(read) = reads.next().await {
            let backup = match read {
                Ok(backup) => backup,
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) => {
                    damaged.get_or_insert(error.to_string());
                    continue;
                }
            };
            if backup.manifest.is_locked() {
                locked.get_or_insert(backup);
                continue;
            }
            let Stored { manifest, details, .. } = &backup;
            settings = settings.or(Some(manifest.settings.clone()).filter(|it| !it.is_empty()));
            let Some(omission) =
                details.omitted.iter().find(|it| it.kind == OmissionKind::Security)
            else {
                policy = self.policy_of(&backup).await?;
                break;
            };
            lack.get_or_insert(format!(
                "backup {} leaves them out: {}",
                manifest.number, omission.reason
            ));
        }
        let settings = settings.as_ref().unwrap_or(selected_settings(selection));
        // An older build recorded no settings if its user might not read them.
        let is_auth_on = settings.is_empty() || has(settings, AUTH_ON);
        let version = policy.as_ref().map(|(policy, _)| policy.version);
        let locked = locked.filter(|Stored { details, .. }| {
            details.security.as_ref().map(|it| it.version) != version
                || details.omits(OmissionKind::Security)
        });
        let locked = locked.map(|it| format!("backup {} needs another key", it.manifest.number));
        let is_hidden = locked.is_some() || (damaged.is_some() && (policy.is_some() || is_auth_on));
        let omitted = match (locked.or(damaged).or(lack), &policy) {
            (Some(why), Some((_, backup))) => {
                Some(format!("their changes after backup {backup} are unknown; {why}"))
            }
            (why, _) => why,
        };
        let is_tls_required = has(settings, TLS_REQUIRED);
        Ok(Source { policy, omitted, is_hidden, is_auth_on, is_tls_required })
    }

    async fn policy_of(&self, backup: &Stored) -> Result<Option<(Policy, u64)>, BackupError> {
        let Some(security) = &backup.details.security else { return Ok(None) };
        let policy = match security.policy() {
            None => self.stored(security.backup).await?.details.security.and_then(|it| it.policy()),
            own => own,
        };
        let name = names::manifest(security.backup);
        match policy.filter(|it| it.version == security.version) {
            Some(policy) => Ok(Some((policy, backup.manifest.number))),
            None => {
                Err(BackupError::damaged(&name, "it lacks the security policy of a later backup"))
            }
        }
    }
}

/// The cluster that is restored into.
struct Target<'t> {
    cluster: &'t Cluster,
    user: User,
    /// Empty if the user may not read them.
    settings: Vec<Setting>,
}

impl Target<'_> {
    async fn plan_security(
        &self,
        source: Source,
        choice: Choice,
        is_whole: bool,
        records: &mut Records,
    ) -> Result<(), BackupError> {
        let Source { policy, omitted, is_hidden, is_auth_on, is_tls_required } = source;
        if let Some(why) = omitted.as_ref().filter(|_| is_hidden && choice == Choice::Auto) {
            let hint = "add its key with --identity or repair it; or pass --security replace for the older users, or --security keep for this cluster's";
            let message =
                format!("the source's newest users, revocations and auth cannot be read: {why}");
            return Err(Refusal::SECURITY.error_with_hint(message, hint.to_owned()));
        }
        let has_tls = has(&values(&self.settings), TLS_REQUIRED);
        let is_wanted = is_whole || choice == Choice::Replace;
        let has_policy = policy.is_some();
        let mut gains_auth = false;
        if let Some((mut policy, backup)) = policy.filter(|_| is_wanted) {
            // The source's nodes may have required TLS by a flag, which some node here may lack.
            if is_tls_required {
                policy.tls = TlsLevel::Required.into();
            }
            gains_auth = policy.auth() == AuthMode::On;
            records.security = Some(RestoredSecurity {
                backup,
                users: policy.users.len(),
                roles: policy.roles.len(),
                passwords: policy.passwords.len(),
                revocations: policy.revoked.len(),
            });
            let replace = choice == Choice::Replace;
            let import = ImportPolicyRequest { policy: Some(policy), replace, dry_run: false };
            self.check_import(&import).await?;
            records.import = Some(import);
        }
        let lacks = if is_auth_on && !gains_auth {
            Some("auth on")
        } else {
            (is_tls_required && !has_tls && records.import.is_none()).then_some("tls required")
        };
        let why = match (&omitted, has_policy) {
            (_, true) if !is_wanted => {
                "a restore of some keys applies them only with --security replace"
            }
            (Some(why), _) => why,
            (None, _) => "the backup does not have them",
        };
        if let Some(lacks) =
            lacks.filter(|_| !self.user.is_auth_on() && !mutant!("restore-opens-data"))
        {
            return Err(Refusal::SECURITY.error(format!(
                "the source had {lacks}, and this cluster would let other clients read the data; its users and rights are not restored, because {why}"
            )));
        }
        let is_missing =
            records.import.is_none() && (has_policy || is_auth_on || choice == Choice::Replace);
        if is_missing || (omitted.is_some() && is_wanted) {
            records.omitted.push(security_omitted(why));
        }
        Ok(())
    }

    /// Fails if the restored policy would not let this user finish the restore.
    fn check_writes(
        &self,
        records: &Records,
        written: &[(Space, KeyRange)],
    ) -> Result<(), BackupError> {
        let Some(ImportPolicyRequest { policy: Some(policy), replace, .. }) = &records.import
        else {
            return Ok(());
        };
        let name = self.user.name();
        let is_enforced = policy.auth() == AuthMode::On || (*replace && self.user.is_auth_on());
        // The built-in users have all rights, and are not listed. The import refuses any other who is not.
        let Some(user) = policy.users.iter().find(|it| it.name == name).filter(|_| is_enforced)
        else {
            return Ok(());
        };
        for (space, keys) in written {
            let roles = policy.roles.iter().filter(|role| user.roles.contains(&role.name));
            let grants = roles.flat_map(|role| &role.grants);
            let grants = grants.filter(|it| it.right() == Right::Write && it.space() == *space);
            let granted: Vec<_> =
                grants.map(|it| KeyRange::new(it.start.clone(), it.end.clone())).collect();
            if !spans::normalize(&granted).iter().any(|it| it.covers(keys)) {
                let message = format!(
                    "under the backup's auth, user {name:?} may not write all that is restored"
                );
                return Err(
                    Refusal::SECURITY.error_with_hint(message, "restore as root".to_owned())
                );
            }
        }
        Ok(())
    }

    async fn check_import(&self, import: &ImportPolicyRequest) -> Result<(), BackupError> {
        let refused =
            |why: &str| format!("cannot restore the backup's users, revocations and auth: {why}");
        if !self.user.is_admin() {
            return Err(Refusal::SECURITY.error(refused(&self.user.lacks("admin"))));
        }
        let check = ImportPolicyRequest { dry_run: true, ..import.clone() };
        match self.cluster.retry(|| self.cluster.admin.import_policy(check.clone())).await {
            Err(ClientError::Refused { server_code, message, advice, retryable: false }) => {
                let (why, advice) = match server_code.starts_with("CW-SECURITY-")
                    || server_code.starts_with("CW-SERVER-")
                {
                    true => (&*message, &*advice),
                    false => ("the node runs an older build", "upgrade all nodes"),
                };
                let mut hint = advice.to_owned();
                if !hint.contains("--security") {
                    hint += "; or pass --security keep to restore under this cluster's rules";
                }
                Err(Refusal::SECURITY.error_with_hint(refused(why), hint))
            }
            checked => Ok(checked?),
        }
    }

    fn plan_settings(
        &self,
        source: &BTreeMap<String, String>,
        choice: Choice,
        records: &mut Records,
    ) {
        let mut omit = |name, why: String| {
            records.omitted.push(Omission::new(OmissionKind::Setting, name, why))
        };
        let mut wanted =
            source.iter().filter(|it| !NOT_SETTINGS.contains(&it.0.as_str())).peekable();
        if wanted.peek().is_some() && self.settings.is_empty() {
            return omit(None, self.user.lacks("admin"));
        }
        let mut settings = Vec::new();
        let no_rule =
            Setting { value: "none".to_owned(), is_default: Some(true), ..Setting::default() };
        for (name, value) in wanted {
            let own = self.settings.iter().find(|it| it.key == *name);
            let why = match own.or(name.starts_with(RULE_PREFIX).then_some(&no_rule)) {
                None => "this cluster does not know it".to_owned(),
                Some(own) if own.value == *value => continue,
                Some(_) if !self.user.is_admin() => self.user.lacks("admin"),
                Some(own) => {
                    let is_own =
                        own.is_default != Some(true) || OF_HARDWARE.contains(&name.as_str());
                    if choice == Choice::Replace || !is_own {
                        let (name, was, value) = (name.clone(), own.value.clone(), value.clone());
                        settings.push(RestoredSetting { name, was, value });
                        continue;
                    }
                    format!("this cluster keeps {} unless you pass --settings replace", own.value)
                }
            };
            omit(Some(name), format!("it was {value} in the source, and {why}"));
        }
        records.settings = settings;
    }
}

impl Records {
    /// Applies the policy, and then the settings. A setting that the cluster refuses moves to `omitted`.
    pub(super) async fn apply(&mut self, cluster: &Cluster) -> Result<(), ClientError> {
        if let Some(import) = &self.import {
            cluster.retry(|| cluster.admin.import_policy(import.clone())).await?;
        }
        let mut pending = std::mem::take(&mut self.settings);
        // The allowed values of one setting may depend on another, so a refused one gets a second attempt.
        for is_last in [false, true] {
            for setting in std::mem::take(&mut pending) {
                let RestoredSetting { name, value, .. } = &setting;
                match cluster.retry(|| cluster.admin.config(name, Some(value))).await {
                    Ok(_) => self.settings.push(setting),
                    Err(error) if !is_refused(&error) => return Err(error),
                    Err(error) if is_last => {
                        let why = format!("this cluster refuses the source's value: {error}");
                        self.omitted.push(Omission::new(OmissionKind::Setting, Some(name), why));
                    }
                    Err(_) => pending.push(setting),
                }
            }
        }
        Ok(())
    }
}
