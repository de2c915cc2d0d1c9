//! The fields that format 4 adds to a manifest, and the file of an encrypted one.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cribwork_client::proto::security::Policy;
use cribwork_types::keyspace::{KeyspaceId, check_name};
use cribwork_types::{KeyRange, Timestamp};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::index::{IndexFile, Protection};
use super::manifest::sealed;
use super::{
    DEADLINE_FORMAT, DETAILS_FORMAT, DecryptError, Keys, MANIFEST_BYTES_MAX, Manifest,
    ManifestError, NamespaceUsers, Part, names, sha256,
};

/// What a manifest says besides the fields of [`Manifest`], which is released and cannot gain any.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// What a backup of all keys leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted: Vec<Omission>,
    /// The keyspaces of API V2 whose keys the backup, or one that it builds on, may hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<SavedKeyspace>,
    /// `None` if the cluster had no security records, or they are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) security: Option<Security>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) etcd_users: Vec<NamespaceUsers>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) encryption: Option<Encryption>,
    /// `None` below feature level 13. A restore does not need it, so it may appear in every format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryMark>,
}

/// A point in the history of a cluster, after all that a backup has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryMark {
    pub(crate) id: u64,
    pub(crate) timestamp: u64,
}

/// A keyspace of API V2. Its keys are among the backup's other keys, as they are stored.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedKeyspace {
    pub(crate) id: u32,
    /// Its name.
    pub name: String,
    pub(crate) created_at: u64,
    /// When its deletion began.
    pub(crate) deleted_at: Option<u64>,
    pub(crate) is_disabled: bool,
}

impl SavedKeyspace {
    /// True if it existed at `ts`.
    pub fn exists_at(&self, ts: Timestamp) -> bool {
        self.created_at <= ts.get() && self.deleted_at.is_none_or(|at| at > ts.get())
    }

    pub(crate) fn spans(&self) -> [KeyRange; 2] {
        KeyspaceId(self.id).spans()
    }
}

/// Something that a backup, a restore or a comparison has left out.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Omission {
    /// What it is.
    pub kind: OmissionKind,
    /// The namespace or the setting, if it is one and its name is known.
    pub name: Option<String>,
    /// Why, and what would include it.
    pub reason: String,
}

/// What can be left out.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OmissionKind {
    /// One etcd namespace, or several.
    Namespace,
    /// Users, roles, passwords and revocations.
    Security,
    /// The users and roles of one etcd namespace.
    NamespaceUsers,
    /// One cluster setting, or all.
    Setting,
    /// The keyspaces of API V2.
    Keyspace,
}

impl Omission {
    pub(crate) fn new(kind: OmissionKind, name: Option<&str>, reason: impl Into<String>) -> Self {
        Self { kind, name: name.map(str::to_owned), reason: reason.into() }
    }

    /// Names what is left out.
    pub fn subject(&self) -> String {
        match (self.kind, &self.name) {
            (OmissionKind::Namespace, Some(name)) => format!("etcd namespace {name}"),
            (OmissionKind::Namespace, None) => "etcd namespaces".to_owned(),
            (OmissionKind::NamespaceUsers, name) => {
                format!("the users of etcd namespace {}", name.as_deref().unwrap_or_default())
            }
            (OmissionKind::Keyspace, _) => "keyspaces".to_owned(),
            (OmissionKind::Security, _) => "users, roles, passwords and revocations".to_owned(),
            (OmissionKind::Setting, Some(name)) => format!("the setting {name}"),
            (OmissionKind::Setting, None) => "the cluster's settings".to_owned(),
        }
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject(), self.reason)
    }
}

/// The cluster's security policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Security {
    pub(crate) version: u64,
    /// The number of the backup that has `policy`. Increments do not repeat an unchanged one.
    pub(crate) backup: u64,
    /// The protocol buffer, in Base64.
    policy: Option<String>,
}

impl Security {
    pub(crate) fn new(policy: &Policy, backup: u64) -> Self {
        let encoded = BASE64.encode(policy.encode_to_vec());
        Self { version: policy.version, backup, policy: Some(encoded) }
    }

    /// The entry of a later increment, while the policy stays the same.
    pub(crate) fn reference(&self) -> Self {
        Self { policy: None, ..*self }
    }

    pub(crate) fn policy(&self) -> Option<Policy> {
        Policy::decode(&BASE64.decode(self.policy.as_ref()?).ok()?[..]).ok()
    }
}

/// What a job without a private key needs to continue an encrypted chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Encryption {
    pub(crate) all_keys: bool,
    /// [`Keys::tag`] without spans, and with them.
    pub(crate) recipients_tag: String,
    pub(crate) spans_tag: String,
}

impl Details {
    /// True if the backup is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    /// True if the backup is encrypted, and of all keys. Its manifest says so only to a reader with the key.
    pub fn has_all_keys(&self) -> bool {
        self.encryption.as_ref().is_some_and(|it| it.all_keys)
    }

    /// True if a restore of the backup finds users, roles, passwords and revocations.
    pub fn has_security(&self) -> bool {
        self.security.is_some()
    }

    pub(crate) fn omits(&self, kind: OmissionKind) -> bool {
        self.omitted.iter().any(|it| it.kind == kind)
    }

    /// Without the policy itself, and the namespaces' users.
    pub(crate) fn redacted(&self) -> Self {
        let security = self.security.as_ref().map(Security::reference);
        Self {
            omitted: self.omitted.clone(),
            keyspaces: self.keyspaces.clone(),
            etcd_users: self.etcd_users.iter().map(NamespaceUsers::reference).collect(),
            security,
            encryption: self.encryption.clone(),
            history: self.history,
        }
    }

    /// Notes the encryption by `keys`, if they have recipients, and gives `manifest` the format that the details and
    /// its parts need.
    pub(crate) fn complete(&mut self, manifest: &mut Manifest, keys: &Keys) {
        self.encryption = keys.encrypts().then(|| Encryption {
            all_keys: manifest.spans == [KeyRange::all()],
            recipients_tag: keys.tag(&manifest.run, &[]),
            spans_tag: keys.tag(&manifest.run, &manifest.spans),
        });
        if manifest.parts.iter().any(Part::has_deadlines) {
            manifest.format = DEADLINE_FORMAT;
        } else if self.needs_format_4() {
            manifest.format = manifest.format.max(DETAILS_FORMAT);
        }
    }

    fn needs_format_4(&self) -> bool {
        *self != Self { history: self.history, ..Self::default() }
    }

    fn is_valid(&self, manifest: &Manifest, is_divided: bool) -> bool {
        let has_sound_security = self.security.as_ref().is_none_or(|it| {
            let has_policy = it.backup == manifest.number && !manifest.is_locked();
            (manifest.full_number()..=manifest.number).contains(&it.backup)
                && has_policy == it.policy().is_some()
        });
        let is_sound =
            |it: &SavedKeyspace| KeyspaceId(it.id).is_assignable() && check_name(&it.name).is_ok();
        has_sound_security
            && self.keyspaces.iter().all(is_sound)
            && self.etcd_users.iter().all(|it| it.is_valid(manifest))
            && (manifest.format == DEADLINE_FORMAT
                || (manifest.format == DETAILS_FORMAT) == (is_divided || self.needs_format_4()))
    }
}

/// The content of a manifest's file.
#[derive(Serialize)]
struct File<'f> {
    #[serde(flatten)]
    manifest: &'f Manifest,
    #[serde(flatten)]
    details: &'f Details,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    index: &'f [IndexFile],
    /// The whole manifest, encrypted and in Base64. The other fields are then redacted.
    #[serde(skip_serializing_if = "Option::is_none")]
    encrypted: Option<String>,
}

/// A manifest that has been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) manifest: Manifest,
    pub(crate) details: Details,
    /// Of the file.
    pub(crate) sha256: String,
    /// The index files whose entries `manifest` still lacks. It is validated only once it has them.
    pub(crate) unread: Vec<IndexFile>,
}

impl Stored {
    /// The file of a manifest, which is only its root if it has an `index`. `None` if that is too large.
    pub(crate) fn encode(
        manifest: &Manifest,
        details: &Details,
        index: &[IndexFile],
        keys: &Keys,
    ) -> Option<Vec<u8>> {
        let root = (!index.is_empty()).then(|| manifest.root());
        let manifest = root.as_ref().unwrap_or(manifest);
        let whole = sealed(&File { manifest, details, index, encrypted: None });
        if whole.len() as u64 > MANIFEST_BYTES_MAX {
            return None;
        }
        let Some(encrypted) = keys.encrypt(&whole) else { return Some(whole) };
        let (manifest, details) = (&manifest.redacted(), &details.redacted());
        Some(sealed(&File { manifest, details, index, encrypted: Some(BASE64.encode(encrypted)) }))
    }

    pub(crate) fn protection(&self) -> Protection {
        match (self.details.is_encrypted(), self.manifest.is_locked()) {
            (false, _) => Protection::Plain,
            (true, true) => Protection::Locked,
            (true, false) => Protection::Unlocked,
        }
    }

    /// Decodes and validates the file of backup `number`. If none of `keys` fits, the manifest stays
    /// [locked](Manifest::is_locked).
    pub(crate) fn decode(content: &[u8], number: u64, keys: &Keys) -> Result<Self, ManifestError> {
        let (outer, encrypted) = Self::parse(content, number)?;
        if outer.details.is_encrypted() != encrypted.is_some()
            || outer.manifest.is_locked() != encrypted.is_some()
        {
            return Err(damaged("it is encrypted only in part"));
        }
        let Some(encrypted) = encrypted.filter(|_| keys.has_identities()) else { return Ok(outer) };
        let whole = match keys.decrypt(&BASE64.decode(encrypted).map_err(damaged)?) {
            Ok(whole) => whole.ok_or_else(|| damaged("its encrypted part is not encrypted"))?,
            Err(DecryptError::NoKey) => return Ok(outer),
            Err(DecryptError::Damaged(why)) => return Err(damaged(why)),
        };
        let (inner, _) = Self::parse(&whole, number)?;
        if inner.manifest.redacted() != outer.manifest
            || inner.details.redacted() != outer.details
            || inner.unread != outer.unread
        {
            return Err(damaged("its readable part differs from its encrypted part"));
        }
        Ok(Self { sha256: outer.sha256, ..inner })
    }

    /// Returns the readable part of a file, and the encrypted one.
    fn parse(content: &[u8], number: u64) -> Result<(Self, Option<String>), ManifestError> {
        #[derive(Deserialize)]
        struct Rest {
            #[serde(default)]
            index: Vec<IndexFile>,
            encrypted: Option<String>,
        }
        let manifest = Manifest::parse(content)?;
        let Rest { index, encrypted } = serde_json::from_slice(content).map_err(damaged)?;
        if index.is_empty() {
            manifest.validate(number).map_err(damaged)?;
        } else if manifest != manifest.root() {
            return Err(damaged("it has both an index and files of its own"));
        }
        if let Some(file) =
            index.iter().find(|it| !names::is_index_file_of(&manifest.run, &it.name))
        {
            return Err(damaged(format!("the file name {:?} is outside the backup", file.name)));
        }
        let details: Details = serde_json::from_slice(content).map_err(damaged)?;
        if !details.is_valid(&manifest, !index.is_empty()) {
            return Err(damaged(format!("its fields are not those of format {}", manifest.format)));
        }
        Ok((Self { manifest, details, sha256: sha256(content), unread: index }, encrypted))
    }
}

fn damaged(why: impl ToString) -> ManifestError {
    ManifestError::Damaged(why.to_string())
}
