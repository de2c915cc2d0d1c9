//! Keyspaces: separate sets of raw and transactional keys, as in TiKV's API V2.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::keyspaces::{CreateRequest, Keyspace, SetStateRequest};
use cribwork_proto::keyspace::{Scope, state_name};
use cribwork_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use cribwork_types::keyspace::{KeyspaceId, NOT_FOUND_CODE, UNSUPPORTED_CODE, check_name};

use crate::channel::keyspace::unsupported;
use crate::channel::{ChannelError, KeyspaceChannel, PdChannel};
use crate::routing::request::Effect;
use crate::{Client, ClientError};

/// The pause between two questions about a deletion that is running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A keyspace, as [`Client::keyspaces`] lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceInfo {
    /// The number in the prefix of its keys.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// False if it refuses requests, for example while it is being deleted.
    pub is_enabled: bool,
}

fn service(pd: &Arc<dyn PdChannel>) -> Result<&dyn KeyspaceChannel, ChannelError> {
    pd.keyspaces().ok_or_else(unsupported)
}

fn not_found(message: String) -> ClientError {
    let advice =
        "`cribwork keyspace list` shows the keyspaces, and `cribwork keyspace create` adds one";
    let (server_code, advice) = (NOT_FOUND_CODE.to_owned(), advice.to_owned());
    ClientError::Refused { server_code, message, advice, retryable: false }
}

impl Client {
    /// Returns a client whose raw keys, transactions, splits and feeds are those of the keyspace `name`. `DEFAULT`
    /// always exists, and does not hold the keys that a client outside any keyspace sees.
    ///
    /// The new client opens its own connections to the stores, so keep it. It shares this client's deadline, but not
    /// its zone.
    ///
    /// ```no_run
    /// # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
    /// let shop = client.in_keyspace("shop").await?;
    /// shop.raw().put("greeting", "hello").await?;
    /// assert_eq!(client.raw().get("greeting").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the code `CW-KEYSPACE-NOT-FOUND` if the keyspace does not exist or is not enabled.
    pub async fn in_keyspace(&self, name: &str) -> Result<Client, ClientError> {
        Ok(self.enter_keyspace(name).await?.0)
    }

    /// Lists the keyspaces, by name.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, ClientError> {
        let mut call = self.core().call("list keyspaces", Effect::Read);
        let list =
            self.core().call_pd(&mut call, |pd| async move { service(&pd)?.existing().await });
        let mut listed = list.await?;
        listed.retain(|it| it.state() != KeyspaceState::Tombstone);
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        let info = |it: KeyspaceMeta| KeyspaceInfo {
            id: it.id,
            is_enabled: it.state() == KeyspaceState::Enabled,
            name: it.name,
        };
        Ok(listed.into_iter().map(info).collect())
    }

    /// Creates a keyspace. Returns false if it existed, which a retry after a lost response also finds. It needs the
    /// right `admin`.
    ///
    /// # Errors
    /// [`ClientError`]; after a timeout, the keyspace may have been created.
    pub async fn create_keyspace(&self, name: &str) -> Result<bool, ClientError> {
        self.create_keyspace_with_id(name, None).await
    }

    /// Deletes a keyspace and all its keys, and returns once no client can reach them. Their history stays for as long
    /// as a backup needs it. It needs the right `admin`.
    ///
    /// # Errors
    /// [`ClientError`], also if there is no such keyspace. After a timeout, call this again to finish the deletion.
    pub async fn delete_keyspace(&self, name: &str) -> Result<(), ClientError> {
        let (id, gone) = (self.load_keyspace(name).await?.id, KeyspaceState::Tombstone);
        while self.set_keyspace_state(id, gone).await? != gone {
            self.core().runtime.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

#[doc(hidden)]
impl Client {
    /// As [`Self::in_keyspace`], with the keyspace's id.
    pub async fn enter_keyspace(&self, name: &str) -> Result<(Client, KeyspaceId), ClientError> {
        let found = self.load_keyspace(name).await?;
        let id = KeyspaceId(found.id);
        match found.state() {
            KeyspaceState::Enabled => Ok((Self::of(self.core().in_keyspace(id)), id)),
            state => Err(not_found(format!("keyspace {name} is {}", state_name(state)))),
        }
    }

    /// Looks up a keyspace in any state.
    pub async fn load_keyspace(&self, name: &str) -> Result<KeyspaceMeta, ClientError> {
        check_name(name).map_err(|why| ClientError::Invalid { what: "keyspace", why })?;
        let mut call = self.core().call("load keyspace", Effect::Read);
        let load = self
            .core()
            .call_pd(&mut call, |pd| async move { service(&pd)?.load(name.to_owned()).await });
        load.await?.ok_or_else(|| not_found(format!("keyspace {name} does not exist")))
    }

    /// As [`Self::create_keyspace`]. A restore names the id.
    pub async fn create_keyspace_with_id(
        &self,
        name: &str,
        id: Option<u32>,
    ) -> Result<bool, ClientError> {
        let mut call = self.core().call("create keyspace", Effect::Idempotent);
        let create = self.core().change_pd(&mut call, |pd| async move {
            service(&pd)?.create(CreateRequest { name: name.to_owned(), id }).await
        });
        Ok(!create.await?.existed)
    }

    /// Changes the state of a keyspace, and returns the one that it has reached.
    pub async fn set_keyspace_state(
        &self,
        id: u32,
        state: KeyspaceState,
    ) -> Result<KeyspaceState, ClientError> {
        let mut call = self.core().call("change keyspace", Effect::Idempotent);
        let change = self.core().change_pd(&mut call, |pd| async move {
            service(&pd)?.set_state(SetStateRequest { id, state: state.into() }).await
        });
        Ok(change.await?.state())
    }

    /// The keyspaces that reserve prefixes, with the deleted ones. A cluster of an older build has none.
    pub async fn reserved_keyspaces(&self) -> Result<Vec<Keyspace>, ClientError> {
        let mut call = self.core().call("list keyspaces", Effect::Read);
        match self.core().call_pd(&mut call, |pd| async move { service(&pd)?.list().await }).await {
            Err(ClientError::Refused { server_code, .. }) if server_code == UNSUPPORTED_CODE => {
                Ok(Vec::new())
            }
            // An older node denies the calls that it does not know. Every user may make both of these.
            Err(error) if error.is_denied() => self.gc_safe_point().await.map(|_| Vec::new()),
            listed => listed,
        }
    }

    /// A handle that also sees the keys of all keyspaces as they are stored, or with `false` one that does not.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a client in a keyspace.
    pub fn with_all_keyspaces(&self, is_on: bool) -> Result<Client, ClientError> {
        if self.core().is_in_keyspace() {
            let why = "backups and restores need one that is outside any keyspace".to_owned();
            return Err(ClientError::Invalid { what: "client", why });
        }
        Ok(Self::of(self.core().in_scope(if is_on { Scope::All } else { Scope::V1 })))
    }
}
