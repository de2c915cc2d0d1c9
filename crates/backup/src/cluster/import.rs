//! Fills an etcd namespace, from a backup or from another source, and compares the result.
//!
//! Pairs are loaded in key order, one request at a time. So the namespace's number of keys tells a resumed import how
//! many pairs it can skip.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::proto::namespaces::import_request::Step;
use cribwork_client::proto::namespaces::{Accounts, Lease, Load, Pair, Summary};
use cribwork_client::{Client, ClientError};
use cribwork_types::Runtime;
use cribwork_types::limits::VALUE_BYTES_MAX;

use super::namespaces::{Namespaces, digest, is_purged, namespaces};
use super::target::{Replacement, Target, opened, request};
use crate::error::BackupError;
use crate::format::{Digest, pairs};

/// The longest key of a namespace.
const KEY_BYTES_MAX: usize = 8128;
/// The limits of one request. A larger pair is sent alone.
const LOAD_BYTES_MAX: usize = 2 << 20;
const LOAD_ROWS_MAX: usize = 4096;
/// The most bytes that a pair or a lease takes in a request, besides its key and value.
const ROW_OVERHEAD_MAX: usize = 80;
/// An error quotes this many bytes of a key.
const QUOTED_BYTES_MAX: usize = 128;
/// The hold that keeps the first revision readable while it is compared.
const COMPARE_HOLD: &str = "import";
const COMPARE_HOLD_TTL: Duration = Duration::from_secs(3600);

/// An import in progress. Add all pairs in key order, then the leases, and finish it.
pub struct NamespaceImport {
    service: Arc<dyn Namespaces>,
    id: String,
    /// As of the last request.
    summary: Summary,
    is_resumed: bool,
    /// The pairs that an earlier process has loaded.
    present: u64,
    pending: Load,
    pending_bytes: usize,
    /// Of all pairs that were added.
    digest: Digest,
    leases: u64,
    accounts: Option<Accounts>,
}

/// A namespace that an import has filled and opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The namespace.
    pub name: String,
    /// The revision at which it was opened.
    pub revision: i64,
    /// The number of pairs.
    pub keys: u64,
    /// The number of leases in the source's table.
    pub leases: u64,
    /// True if an earlier process had done some or all of the work.
    pub resumed: bool,
    /// True if the pairs were read back and found equal. False if clients had compacted that revision by then.
    pub compared: bool,
}

impl NamespaceImport {
    /// Starts or resumes the import `id`, which names the source and its revision. The namespace serves no etcd client
    /// until the import is finished or cancelled.
    ///
    /// # Errors
    /// [`BackupError::NamespaceUsed`] unless the namespace is empty, or holds this import and nothing else.
    pub async fn begin(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        name: &str,
        id: String,
    ) -> Result<Self, BackupError> {
        Self::begin_with(client, runtime, name, id, false).await
    }

    /// As [`Self::begin`]. With `replace`, it first deletes whatever else the namespace holds.
    ///
    /// # Errors
    /// As [`Self::begin`].
    #[doc(hidden)]
    pub async fn begin_with(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        name: &str,
        id: String,
        replace: bool,
    ) -> Result<Self, BackupError> {
        let service = namespaces(client, runtime);
        let target = Target::choose(&service.list().await?, name, id, replace, false)?;
        Ok(Self::start(service, &target).await?)
    }

    /// Makes the checks of [`Self::begin_with`], for a source with so many `keys` and these `accounts`. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::begin`].
    #[doc(hidden)]
    pub async fn plan(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        name: &str,
        id: &str,
        replace: bool,
        keys: u64,
        accounts: &Accounts,
    ) -> Result<Replacement, BackupError> {
        let service = namespaces(client, runtime);
        let target = Target::choose(&service.list().await?, name, id.to_owned(), replace, false)?;
        target.check(&*service).await?;
        Ok(target.replacement(keys == 0, accounts))
    }

    pub(crate) async fn start(
        service: Arc<dyn Namespaces>,
        target: &Target,
    ) -> Result<Self, ClientError> {
        let (summary, id) = (target.close(&*service).await?, target.id.clone());
        Ok(Self {
            is_resumed: summary.imported == id || summary.keys + summary.leases > 0,
            present: summary.keys,
            service,
            id,
            summary,
            pending: Load::default(),
            pending_bytes: 0,
            digest: Digest::default(),
            leases: 0,
            accounts: None,
        })
    }

    /// True if an earlier process has finished the import, so that only the comparison is left.
    #[doc(hidden)]
    pub fn is_finished(&self) -> bool {
        self.summary.imported == self.id
    }

    /// Cancels an import that has not loaded anything, so that the namespace serves clients again.
    pub(crate) async fn abandon(self) {
        if !self.is_resumed
            && let Err(error) = cancel(&*self.service, &self.summary.name).await
        {
            tracing::warn!(%error, "`cribwork restore --cancel` reopens the etcd namespace");
        }
    }

    /// Adds the next pair.
    ///
    /// # Errors
    /// [`BackupError::PairTooLarge`], or the failure of a request.
    pub async fn add_pair(&mut self, pair: Pair) -> Result<(), BackupError> {
        Self::check_size(&pair.key, pair.value.len())?;
        pairs::add_to_digest(&mut self.digest, &pair);
        if self.digest.rows > self.present && !self.is_finished() {
            self.reserve(pair.key.len() + pair.value.len()).await?;
            self.pending.pairs.push(pair);
        }
        Ok(())
    }

    /// Adds a lease. One that a pair has named keeps the time to live from that pair.
    ///
    /// # Errors
    /// The failure of a request.
    pub async fn add_lease(&mut self, lease: Lease) -> Result<(), BackupError> {
        self.leases += 1;
        if !self.is_finished() {
            // Within one request, the leases would come before the pairs.
            if !self.pending.pairs.is_empty() {
                self.flush().await?;
            }
            self.reserve(0).await?;
            self.pending.leases.push(lease);
        }
        Ok(())
    }

    /// Sets the source's users and roles, which the namespace gets just before it opens. If the source has none, the
    /// namespace keeps its own.
    #[doc(hidden)]
    pub fn set_accounts(&mut self, accounts: Accounts) {
        let is_used = accounts.enabled || accounts.users.len() + accounts.roles.len() > 0;
        self.accounts = is_used.then_some(accounts);
    }

    async fn send_accounts(&mut self) -> Result<(), ClientError> {
        let Some(accounts) = self.accounts.take() else { return Ok(()) };
        let (name, version) = (self.summary.name.clone(), self.summary.accounts_version);
        let (enabled, mut has_users) = (accounts.enabled, !accounts.users.is_empty());
        match self.send(Step::Accounts(accounts)).await {
            Err(error) if error.is_denied() => {
                tracing::warn!(
                    "etcd namespace {name} does not get the source's users: that needs the right admin"
                );
                if !enabled {
                    return Ok(());
                }
                has_users = false;
                self.send(Step::Accounts(Accounts { enabled, ..Accounts::default() })).await?;
            }
            sent => sent?,
        }
        if self.summary.accounts_version == version {
            tracing::warn!(
                "etcd namespace {name} keeps its users, and authentication stays enabled"
            );
        } else if enabled && !has_users {
            tracing::warn!(
                "etcd namespace {name} requires authentication, but has no users: run `cribwork etcd users {name} --disable-auth`, and add them"
            );
        }
        Ok(())
    }

    /// Makes room in the pending request for one more row with `bytes` of key and value.
    async fn reserve(&mut self, bytes: usize) -> Result<(), ClientError> {
        let rows = self.pending.pairs.len() + self.pending.leases.len();
        if rows == LOAD_ROWS_MAX || self.pending_bytes + bytes + ROW_OVERHEAD_MAX > LOAD_BYTES_MAX {
            self.flush().await?;
        }
        self.pending_bytes += bytes + ROW_OVERHEAD_MAX;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), ClientError> {
        if std::mem::take(&mut self.pending_bytes) > 0 {
            let load = std::mem::take(&mut self.pending);
            self.send(Step::Load(load)).await?;
        }
        Ok(())
    }

    async fn send(&mut self, step: Step) -> Result<(), ClientError> {
        self.summary = self.service.import(request(&self.summary.name, &self.id, step)).await?;
        Ok(())
    }

    /// Opens the namespace at `revision`, or above its own revision if that is higher. Then reads its pairs back, and
    /// compares them with those that were added.
    ///
    /// # Errors
    /// [`BackupError::NamespaceMismatch`], or the failure of a request.
    pub async fn finish(mut self, revision: i64) -> Result<Imported, BackupError> {
        self.flush().await?;
        let (name, expected, leases) = (self.summary.name.clone(), self.digest, self.leases);
        let mismatch = |why| BackupError::NamespaceMismatch { name: name.clone(), why };
        let revision = if self.is_finished() {
            opened(&self.summary)
        } else {
            // Leases can be counted only now: they begin to expire once the namespace is open.
            if self.summary.keys != expected.rows || self.summary.leases < leases {
                return Err(mismatch(format!(
                    "it has {} keys and {} leases, and the source {} and {leases}",
                    self.summary.keys, self.summary.leases, expected.rows
                )));
            }
            self.send_accounts().await?;
            self.send(Step::Finish(revision)).await?;
            if self.summary.opened > 0 { self.summary.opened } else { revision }
        };
        // Without the right to hold, the comparison works until a client compacts.
        let is_held =
            self.service.hold(&name, COMPARE_HOLD, revision, COMPARE_HOLD_TTL).await.is_ok();
        let found = digest(&*self.service, &name, revision).await;
        if is_held
            && let Err(error) = self.service.hold(&name, COMPARE_HOLD, 0, Duration::ZERO).await
        {
            tracing::info!(%error, "the hold of the comparison stays until it expires");
        }
        let compared = match found {
            Ok(found) if found == expected => true,
            Ok(found) => {
                return Err(mismatch(format!("it has {found}, and the source {expected}")));
            }
            Err(error) if is_purged(&error) => false,
            Err(error) => return Err(error.into()),
        };
        if !compared {
            tracing::warn!("namespace {name} is not compared: revision {revision} is compacted");
        }
        let resumed = self.is_resumed;
        Ok(Imported { name, revision, keys: expected.rows, leases, resumed, compared })
    }

    /// Checks that a namespace takes a pair of this size.
    ///
    /// # Errors
    /// [`BackupError::PairTooLarge`].
    #[doc(hidden)]
    pub fn check_size(key: &[u8], value_bytes: usize) -> Result<(), BackupError> {
        let why = match (key.len(), value_bytes) {
            (bytes, _) if bytes > KEY_BYTES_MAX => {
                format!("has {bytes} bytes, and the limit is {KEY_BYTES_MAX}")
            }
            (_, bytes) if bytes > VALUE_BYTES_MAX => {
                format!("has a value of {bytes} bytes, and the limit is {VALUE_BYTES_MAX}")
            }
            _ => return Ok(()),
        };
        let start = key[..key.len().min(QUOTED_BYTES_MAX)].escape_ascii();
        let more = if key.len() > QUOTED_BYTES_MAX { "..." } else { "" };
        Err(BackupError::PairTooLarge { key: format!("{start}{more}"), why })
    }
}

pub(crate) async fn cancel(service: &dyn Namespaces, name: &str) -> Result<(), ClientError> {
    while !service.import(request(name, "", Step::Cancel(true))).await?.importing.is_empty() {}
    Ok(())
}

/// Cancels the import in progress in the namespace `name`, and deletes what it has loaded. Returns its id, if there was
/// one.
///
/// # Errors
/// [`ClientError`].
pub async fn cancel_import(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    name: &str,
) -> Result<Option<String>, ClientError> {
    let service = namespaces(client, runtime);
    let found = service.list().await?.into_iter().find(|it| it.name == name);
    let Some(found) = found.filter(|it| !it.importing.is_empty()) else { return Ok(None) };
    cancel(&*service, name).await?;
    Ok(Some(found.importing))
}
