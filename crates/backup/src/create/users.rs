//! Adds the users of etcd namespaces to a backup, or records why they are left out.

use cribwork_client::ClientError;
use cribwork_client::proto::namespaces::Accounts;

use crate::chain::Link;
use crate::cluster::namespaces::{Namespaces, readable};
use crate::format::{Details, Manifest, NamespaceUsers, Omission, OmissionKind};

/// Adds the users of the manifest's namespaces to `details`. `base` is the backup that an increment continues.
pub(crate) async fn add(
    service: &dyn Namespaces,
    manifest: &Manifest,
    base: Option<&Link>,
    details: &mut Details,
) -> Result<(), ClientError> {
    if manifest.namespaces.is_empty() {
        return Ok(());
    }
    let listed = service.list().await?;
    for namespace in &manifest.namespaces {
        let now = listed.iter().find(|it| it.name == namespace.name);
        let version = now.map(|it| it.accounts_version);
        let before = base.map_or(&[][..], |base| &base.details.etcd_users[..]);
        let same = before
            .iter()
            .find(|it| it.is_of(namespace) && Some(it.version) == version && it.backup.is_some());
        if version == Some(0) || same.is_some() {
            details.etcd_users.extend(same.cloned());
            continue;
        }
        let response = service.users(&namespace.name).await?;
        let accounts = response.accounts.unwrap_or_default();
        let is_replaced = now
            .is_some_and(|it| it.imported != namespace.imported || (it.own_users && !accounts.own));
        let (accounts, lack) = if is_replaced {
            // The users that protected the copied keys may be gone.
            (Accounts { enabled: true, ..accounts }, Some("it was emptied during the backup"))
        } else {
            let is_hidden = response.redacted && accounts.own;
            (accounts, is_hidden.then_some("reading them needs the right admin"))
        };
        let backup = lack.is_none().then_some(manifest.number);
        details.etcd_users.push(NamespaceUsers::new(namespace, &accounts, backup));
        let omission =
            |why| Omission::new(OmissionKind::NamespaceUsers, Some(&namespace.name), why);
        details.omitted.extend(lack.map(omission));
    }
    Ok(())
}

/// True if a namespace of `base` has other users by now.
pub(super) async fn have_changed(
    service: &dyn Namespaces,
    base: &Link,
) -> Result<bool, ClientError> {
    if base.namespaces.is_empty() {
        return Ok(false);
    }
    Ok(readable(service).await?.iter().any(|now| {
        let before = base.details.etcd_users.iter().find(|it| it.name == now.name);
        base.namespaces.iter().any(|it| it.name == now.name)
            && now.accounts_version != before.map_or(0, |it| it.version)
    }))
}
