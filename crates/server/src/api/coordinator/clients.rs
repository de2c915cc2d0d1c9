//! The SDK clients with which a node runs its callers' transactions.

use std::collections::VecDeque;
use std::sync::Arc;

use cribwork_client::{Client, ClientError, ClientOptions, GrpcConnector};
use cribwork_rpc::ServerError;
use cribwork_types::RuntimeExt;
use cribwork_types::keyspace::{Mode, NOT_FOUND_CODE, Prefix};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::failure::failure;
use crate::api::http::NodeHandle;

/// Most keyspaces that have a client. Each has its own routes and connections.
const KEYSPACES_MAX: usize = 128;

/// A client, and the prefix of its keyspace.
#[derive(Clone)]
pub(super) struct Scoped {
    pub(super) client: Client,
    pub(super) prefix: Option<Prefix>,
    /// The timestamp of the keyspace's creation, or 0.
    pub(super) created_at: u64,
}

/// The clients that use one certificate of the node.
#[derive(Default)]
struct Generation {
    number: u64,
    outside: OnceCell<Client>,
    /// By name. The one that was used last comes first.
    keyspaces: Mutex<VecDeque<(String, Scoped)>>,
}

pub(crate) struct Clients {
    node: NodeHandle,
    current: Mutex<Arc<Generation>>,
}

impl Clients {
    pub(crate) fn new(node: NodeHandle) -> Self {
        Self { node, current: Mutex::default() }
    }

    /// The client for `keyspace`, or with an empty name for the keys outside any. The first call connects it.
    pub(super) async fn get(&self, keyspace: &str) -> Result<Scoped, ServerError> {
        let generation = self.generation()?;
        let client = match generation.outside.get() {
            Some(client) => client.clone(),
            None => Box::pin(self.connect(&generation.outside)).await?,
        };
        if keyspace.is_empty() {
            return Ok(Scoped { client, prefix: None, created_at: 0 });
        }
        if let Some(known) = use_keyspace(&mut generation.keyspaces.lock(), keyspace) {
            return Ok(known);
        }
        let entered = Box::pin(async {
            let (inside, id) = client.enter_keyspace(keyspace).await?;
            let row = client.reserved_keyspaces().await?.into_iter().find(|it| it.id == id.0);
            Ok((inside, id, row.map_or(0, |it| it.created_at)))
        });
        let (client, id, created_at) = entered.await.map_err(|error| failure(error, false))?;
        let mut known = generation.keyspaces.lock();
        Ok(use_keyspace(&mut known, keyspace).unwrap_or_else(|| {
            let new = Scoped { client, prefix: Some(id.prefix(Mode::Txn)), created_at };
            known.push_front((keyspace.to_owned(), new.clone()));
            known.truncate(KEYSPACES_MAX);
            new
        }))
    }

    /// Drops the client of `keyspace`, and returns true, if that is no longer enabled or another has taken its name.
    pub(super) async fn forget_if_replaced(&self, keyspace: &str) -> Result<bool, ServerError> {
        let generation = self.generation()?;
        let Some(known) = use_keyspace(&mut generation.keyspaces.lock(), keyspace) else {
            return Ok(false);
        };
        let outside = self.get("").await?.client;
        let current = match Box::pin(outside.enter_keyspace(keyspace)).await {
            Ok((_, id)) => Some(id),
            Err(ClientError::Refused { server_code, .. }) if server_code == NOT_FOUND_CODE => None,
            Err(error) => return Err(failure(error, false)),
        };
        let is_replaced = current != known.prefix.map(|it| it.id);
        generation.keyspaces.lock().retain(|(name, _)| !is_replaced || name != keyspace);
        Ok(is_replaced)
    }

    /// A renewed certificate gets new clients.
    fn generation(&self) -> Result<Arc<Generation>, ServerError> {
        let number = self.node.connector()?.generation();
        let mut current = self.current.lock();
        if current.number != number {
            *current = Arc::new(Generation { number, ..Default::default() });
        }
        Ok(current.clone())
    }

    async fn connect(&self, cell: &OnceCell<Client>) -> Result<Client, ServerError> {
        let runtime = self.node.runtime();
        let options = ClientOptions::new([self.node.address()]);
        let connector =
            GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
        let connector = connector.with_dial(self.node.dial()?);
        let limit = options.timeout;
        let connect = || Client::connect_with(options, Arc::new(connector), runtime.clone());
        match runtime.timeout(limit, cell.get_or_try_init(connect)).await {
            Ok(connected) => connected.cloned().map_err(|error| failure(error, false)),
            Err(_) => Err(ServerError::Timeout { what: "connecting to the placement driver" }),
        }
    }
}

/// Moves the client of `keyspace` to the front, and returns it.
fn use_keyspace(known: &mut VecDeque<(String, Scoped)>, keyspace: &str) -> Option<Scoped> {
    let entry = known.remove(known.iter().position(|(name, _)| name == keyspace)?)?;
    let scoped = entry.1.clone();
    known.push_front(entry);
    Some(scoped)
}
