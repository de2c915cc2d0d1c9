//! What a manifest says about the users of one etcd namespace.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cribwork_client::proto::namespaces::Accounts;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{Manifest, NamespaceBackup};

/// The users of a namespace that has, or has had, its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamespaceUsers {
    /// Both as in [`NamespaceBackup`].
    pub(crate) name: String,
    imported: String,
    pub(crate) version: u64,
    /// Clients must authenticate. A restore must know that even if the users are left out.
    pub(crate) enabled: bool,
    /// The number of the backup that has `accounts`, which increments do not repeat. `None` if they are left out.
    pub(crate) backup: Option<u64>,
    /// The protocol buffer, in Base64.
    accounts: Option<String>,
}

impl NamespaceUsers {
    /// The entry that holds `accounts` in `backup`, or leaves them out for `None`.
    pub(crate) fn new(of: &NamespaceBackup, accounts: &Accounts, backup: Option<u64>) -> Self {
        Self {
            name: of.name.clone(),
            imported: of.imported.clone(),
            version: accounts.version,
            enabled: accounts.enabled,
            backup,
            accounts: backup.map(|_| BASE64.encode(accounts.encode_to_vec())),
        }
    }

    /// False also if the namespace has been deleted or replaced between the two.
    pub(crate) fn is_of(&self, namespace: &NamespaceBackup) -> bool {
        self.name == namespace.name && self.imported == namespace.imported
    }

    /// The entry of a later increment, while the users stay the same.
    pub(crate) fn reference(&self) -> Self {
        Self { name: self.name.clone(), imported: self.imported.clone(), accounts: None, ..*self }
    }

    pub(crate) fn accounts(&self) -> Option<Accounts> {
        Accounts::decode(&BASE64.decode(self.accounts.as_ref()?).ok()?[..]).ok()
    }

    pub(super) fn is_valid(&self, manifest: &Manifest) -> bool {
        let has_accounts = self.backup == Some(manifest.number) && !manifest.is_locked();
        has_accounts == self.accounts().is_some()
            && self.backup.is_none_or(|it| (manifest.full_number()..=manifest.number).contains(&it))
    }
}
