//! The check before a node opens its ports: is its data directory current, is it the only one in use, and has its
//! cluster not been replaced?
//!
//! Peers that do not answer in time check the store in the handshake later. Asking first gives a clear error at once,
//! lets `--rebuild-damaged` act in the same process, and protects a running original from a copy that is too recent for
//! marks to tell the two apart.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_config::NodeSettings;
use cribwork_engine::{Engine, StoreIdentity, identity};
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::IdentifyRequest;
use cribwork_proto::cribwork::lineage::lineage_client::LineageClient;
use cribwork_proto::cribwork::lineage::{Mark, RecallRequest};
use cribwork_rpc::records::PersistedNode;
use cribwork_rpc::{PeerClients, ServerError};
use cribwork_types::mutant;
use cribwork_types::{ClusterId, Runtime, RuntimeExt, StoreId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{history, records, refusal, replacement};

/// How long a start waits for peers that neither respond nor refuse the connection. With TLS, a response takes four
/// round trips, and none has been measured yet.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The refusal of the store in `engine`, if it must not run.
///
/// # Errors
/// If the store cannot be read or written.
pub(crate) async fn check_before_start(
    engine: &dyn Engine,
    config: &NodeSettings,
    peers: &PeerClients,
    runtime: &dyn Runtime,
) -> Result<Option<ServerError>, ServerError> {
    let Some(identity) = identity(engine)? else { return Ok(None) };
    if let Some(reason) = records::refusal(engine, identity.cluster)? {
        return Ok(Some(refusal(identity.store, &reason)));
    }
    let stores = PersistedNode::read(&*engine.snapshot())?.stores.into_iter();
    let stores = stores.filter(|store| store.state != StoreState::Decommissioned);
    let addresses: BTreeSet<String> =
        stores.map(|store| store.address).chain(config.join.iter().cloned()).collect();
    let asker = Asker { identity, history: records::load(engine)?.0, peers };
    let mut answers: FuturesUnordered<_> = addresses.iter().map(|it| asker.ask(it)).collect();
    let first_objection = async {
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    };
    let objection = runtime.timeout(RESPONSE_TIMEOUT, first_objection).await.ok().flatten();
    // Some of these connections lead to nodes that are stopping or not yet up.
    addresses.iter().for_each(|address| peers.forget(address));
    let reason = match objection {
        None => return Ok(None),
        // Not recorded: the directory that is running may be the copy.
        Some(Objection::Running { address }) => {
            format!("that store is already running at {address}, from another copy of it")
        }
        Some(Objection::Stale { reason }) => {
            records::save_refusal(engine, identity.cluster, &reason)?;
            reason
        }
    };
    Ok(Some(refusal(identity.store, &reason)))
}

/// Why a store must not start.
enum Objection {
    Stale { reason: String },
    Running { address: String },
}

struct Asker<'a> {
    identity: StoreIdentity,
    history: Vec<Mark>,
    peers: &'a PeerClients,
}

impl Asker<'_> {
    /// Why the store must not run, according to the node at `address`.
    async fn ask(&self, address: &str) -> Option<Objection> {
        let (cluster_id, store) = (self.identity.cluster.get(), self.identity.store.get());
        let mut client = LineageClient::new(self.peers.channel(address).await.ok()?);
        let Ok(answer) = client.recall(RecallRequest { cluster_id, store }).await else {
            // Another cluster refuses this call, and an older build lacks it. Both still say who they are.
            return self.identify(address).await;
        };
        let answer = answer.into_inner();
        if answer.witness == store {
            return self.identify(address).await;
        }
        match answer.mark.map(|seen| history::check(&self.history, seen)) {
            Some(Err(gap)) => {
                Some(Objection::Stale { reason: gap.explain(StoreId(answer.witness)) })
            }
            _ => self.identify(&answer.address).await,
        }
    }

    /// Objects if the node at `address` belongs to the cluster's successor, or runs this same store. It cannot be this
    /// process, which is not listening yet.
    async fn identify(&self, address: &str) -> Option<Objection> {
        let (cluster_id, store) = (self.identity.cluster.get(), self.identity.store.get());
        let mut client = self.peers.node_client(address).await.ok()?;
        let answer = client.identify(IdentifyRequest::default()).await.ok()?.into_inner();
        if let Some(reason) =
            replacement(self.identity.cluster, ClusterId(answer.cluster_id), address)
        {
            return Some(Objection::Stale { reason });
        }
        let is_same = (answer.cluster_id, answer.store_id) == (cluster_id, store);
        (is_same && !mutant!("duplicate-unnoticed"))
            .then(|| Objection::Running { address: address.to_owned() })
    }
}
