//! The row with a namespace's own users and roles.
//!
//! The node that receives a request checks it against its copy of this row, and names the copy's version. The head
//! refuses the request if there is a later one. So a change of rights is ordered with the reads and writes.

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_proto::cribwork::namespaces::Accounts;
use cribwork_types::namespace::Name;
use cribwork_types::{Cf, mutant};
use prost::Message;

use crate::draft::{Draft, Stop, encoded};
use crate::keys::{self, Kind};
use crate::limits::ACCOUNTS_BYTES_MAX;
use crate::{Failure, FailureKind};

fn row(name: &Name) -> Bytes {
    keys::row(name, Kind::State, b"accounts")
}

/// The accounts in a snapshot of a namespace's head.
///
/// # Errors
/// If they cannot be read.
#[doc(hidden)]
pub fn stored_accounts(name: &Name, snapshot: &dyn EngineSnapshot) -> Result<Accounts, Failure> {
    Ok(Accounts::decode(snapshot.get(Cf::Meta, &row(name))?.unwrap_or_default())?)
}

impl Draft {
    /// Refuses a request that an outdated version of the accounts has allowed. `None` is for one that needs no user.
    ///
    /// # Errors
    /// [`FailureKind::StaleAccounts`].
    #[doc(hidden)]
    pub fn check_accounts(&self, version: Option<u64>) -> Result<(), Failure> {
        let is_stale = version.is_some_and(|it| it < self.state.accounts_version);
        match is_stale && !mutant!("etcd-stale-accounts") {
            true => Err(FailureKind::StaleAccounts.into()),
            false => Ok(()),
        }
    }

    pub(crate) fn accounts(&self) -> Result<Accounts, Failure> {
        Ok(self.get(&row(&self.name))?.unwrap_or_default())
    }

    pub(crate) fn write_accounts(&mut self, next: &Accounts) -> Result<(), Stop> {
        if next.version != self.state.accounts_version + 1 {
            return Err(FailureKind::StaleAccounts.into());
        }
        // The other fields do not count, so that a full namespace still takes logins.
        let users = next.users.iter().map(Message::encoded_len);
        let bytes: usize = users.chain(next.roles.iter().map(Message::encoded_len)).sum();
        if bytes > ACCOUNTS_BYTES_MAX {
            let why =
                format!("users and roles take at most {ACCOUNTS_BYTES_MAX} bytes: delete some");
            return Err(Failure::new(FailureKind::OverLimit, why).into());
        }
        self.state.accounts_version = next.version;
        (self.state.own_users, self.state.auth_enabled) = (next.own, next.enabled);
        self.write(row(&self.name), encoded(next));
        Ok(())
    }

    /// Takes the accounts of an import, unless that would open the namespace or leave it without users.
    pub(crate) fn import_accounts(&mut self, mut source: Accounts) -> Result<(), Stop> {
        if self.state.auth_enabled && (!source.enabled || source.users.is_empty()) {
            return Ok(());
        }
        source.users.sort_by(|one, other| one.name.cmp(&other.name));
        source.roles.sort_by(|one, other| one.name.cmp(&other.name));
        if !source.users.is_sorted_by(|one, next| one.name < next.name)
            || !source.roles.is_sorted_by(|one, next| one.name < next.name)
        {
            let why = "two users or two roles have the same name";
            return Err(Failure::new(FailureKind::Invalid, why).into());
        }
        for user in &mut source.users {
            user.roles.sort();
            user.password_version = 0;
        }
        let version = self.state.accounts_version + 1;
        self.write_accounts(&Accounts { version, own: true, token_key: Bytes::new(), ..source })
    }

    pub(crate) fn delete_accounts(&mut self) -> Result<(), Stop> {
        let blank = Accounts { version: self.state.accounts_version + 1, ..Accounts::default() };
        if self.state.own_users { self.write_accounts(&blank) } else { Ok(()) }
    }
}
