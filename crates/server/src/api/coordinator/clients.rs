//! The SDK clients with which a node runs its callers' transactions.

use std::collections::VecDeque;
use std::sync::Arc;

use cribwork_client::{Client, ClientOptions, GrpcConnector};
use cribwork_rpc::ServerError;
use cribwork_types::RuntimeExt;
use cribwork_types::keyspace::{Mode, Prefix};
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
}

/// The clients that use one certificate of the node.
#[derive(Default)]
struct Generation {
    number: u64,
    outside: OnceCell<Client>,
    /// By name. The one that was used last comes first.
    keyspaces: Mutex<VecDeque<(String, Scoped)>>,
}

pub(super) struct Clients {
    node: NodeHandle,
    current: Mutex<Arc<Generation>>,
}

impl Clients {
    pub(super) fn new(node: NodeHandle) -> Self {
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
            return Ok(Scoped { client, prefix: None });
        }
        if let Some(known) = use_keyspace(&mut generation.keyspaces.lock(), keyspace) {
            return Ok(known);
        }
        let entered = Box::pin(client.enter_keyspace(keyspace)).await;
        let (client, id) = entered.map_err(|error| failure(error, false))?;
        let mut known = generation.keyspaces.lock();
        Ok(use_keyspace(&mut known, keyspace).unwrap_or_else(|| {
            let new = Scoped { client, prefix: Some(id.prefix(Mode::Txn)) };
            known.push_front((keyspace.to_owned(), new.clone()));
            known.truncate(KEYSPACES_MAX);
            new
        }))
    }

    /// Drops the client of a keyspace that the stores refuse. A new keyspace may have taken its name.
    pub(super) fn forget(&self, keyspace: &str) {
        self.current.lock().keyspaces.lock().retain(|(name, _)| name != keyspace);
    }

    /// A renewed certificate gets new clients.
    fn generation(&self) -> Result<Arc<Generation>, ServerError> {
        let (number, mut current) = (self.node.connector()?.generation(), self.current.lock());
        if current.number != number {
            *current = Arc::new(Generation { number, ..Default::default() });
        }
        Ok(current.clone())
    }

    async fn connect(&self, cell: &OnceCell<Client>) -> Result<Client, ServerError> {
        let (runtime, options) = (self.node.runtime(), ClientOptions::new([self.node.address()]));
        let connector =
            GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
        let (connector, limit) = (connector.with_dial(self.node.dial()?), options.timeout);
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
