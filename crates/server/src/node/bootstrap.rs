//! Cluster initialisation. The node that receives `init` coordinates it; nodes that come later use `join`.
//!
//! ```text
//!  init at A:  identify all nodes of A's join list; unless all are fresh, fail without writing
//!              persist the bootstrap plan at A
//!              send the plan to the node with the lowest address, then to all others
//!              finish once all have acknowledged it
//! ```
//!
//! Invariants:
//! - A node becomes a member only once, by writing its identity and the plan in one durable batch.
//! - A persists the plan before sending it, so that a repeated `init` resumes with the same plan.
//! - Of several concurrent initialisations, the one that reaches the node with the lowest address first wins. The
//!   others find out before any node has accepted their plans, and delete them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_engine::StoreIdentity;
use cribwork_pd::InitHook;
use cribwork_placement::{BootstrapPlan, PlannedStore, zones_in_turn};
use cribwork_proto::cribwork::admin::{
    BootstrapRequest, IdentifyRequest, IdentifyResponse, InitResponse,
};
use cribwork_rpc::records::InitProgress;
use cribwork_rpc::{ServerError, detached};
use cribwork_security::is_rejection;
use cribwork_types::{ClusterId, CodedError, RuntimeExt, StoreId};
use futures::future::join_all;

use super::start_store;
use crate::api::BootstrapHook;
use crate::state::NodeState;

/// How long an initialisation waits for the nodes of the join list.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff between attempts to reach a node.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Timeout of one `Identify` call.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one `Bootstrap` call, which may create thousands of ranges.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);

impl NodeState {
    /// Initialises a cluster from this node and its join list, or resumes an unfinished initialisation.
    pub(crate) async fn init(self: &Arc<Self>, ranges: u32) -> Result<InitResponse, ServerError> {
        let _one = self.initialising.lock().await;
        let plan = match (self.records.init_progress()?, self.records.identity()?) {
            (InitProgress::Begun, _) => self.stored_plan()?,
            (InitProgress::Finished, Some(identity)) | (InitProgress::None, Some(identity)) => {
                return Err(ServerError::AlreadyInitialised { cluster: identity.cluster });
            }
            (InitProgress::Finished | InitProgress::None, None) => self.begin_init(ranges).await?,
        };
        self.distribute(&plan).await?;
        self.records.finish_init()?;
        tracing::info!(cluster = %plan.cluster, stores = plan.stores.len(), "initialised");
        Ok(InitResponse {
            cluster_id: plan.cluster.get(),
            stores: plan.stores.len() as u32,
            ranges: plan.ranges.len() as u32,
        })
    }

    fn stored_plan(&self) -> Result<BootstrapPlan, ServerError> {
        self.records.plan()?.ok_or_else(|| ServerError::NotFound("the stored plan".to_owned()))
    }

    /// Makes the bootstrap plan and persists it.
    pub(crate) async fn begin_init(
        self: &Arc<Self>,
        ranges: u32,
    ) -> Result<BootstrapPlan, ServerError> {
        let stores = self.gather_stores(&self.config.join).await?;
        let cluster = loop {
            match self.runtime.random_u64() {
                0 => continue,
                id => break ClusterId(id),
            }
        };
        let plan = BootstrapPlan::make_in_zones(cluster, stores, ranges.max(1))?;
        let _joining = self.joining.lock().await;
        if let Some(identity) = self.records.identity()? {
            return Err(ServerError::AlreadyInitialised { cluster: identity.cluster });
        }
        self.records.begin_init(&plan)?;
        Ok(plan)
    }

    /// Identifies all nodes of the join list in parallel, and numbers their stores from 1 in the list's order. If this
    /// node is not in the list, it becomes store 1.
    ///
    /// The result has each store's zone, and interleaves the zones. Adjacent stores share ranges and the placement
    /// group, so they should be in different zones where possible.
    pub(crate) async fn gather_stores(
        self: &Arc<Self>,
        join: &[String],
    ) -> Result<Vec<(PlannedStore, String)>, ServerError> {
        let deadline = self.runtime.now() + INIT_TIMEOUT;
        let responses =
            join_all(join.iter().map(|address| async move {
                (address, self.identify_until(address, deadline).await)
            }));
        let mut nodes: Vec<IdentifyResponse> = Vec::new();
        for (address, response) in responses.await {
            let refused = |why: String| ServerError::InitRefused { address: address.clone(), why };
            let response = response.map_err(|error| refused(error.to_string()))?;
            if response.cluster_id != 0 {
                return Err(refused(format!("it belongs to cluster {}", response.cluster_id)));
            }
            // Two addresses may lead to one node.
            if nodes.iter().all(|node| node.instance != response.instance) {
                nodes.push(response);
            }
        }
        if nodes.iter().all(|node| node.instance != self.instance) {
            nodes.insert(0, self.identify_response()?);
        }
        let planned = |(node, id): (IdentifyResponse, u64)| {
            (PlannedStore { id: StoreId(id), address: node.address, http: node.http }, node.zone)
        };
        let numbered: Vec<(IdentifyResponse, u64)> = nodes.into_iter().zip(1..).collect();
        let ordered = zones_in_turn(numbered, |(node, _)| node.zone.as_str());
        Ok(ordered.into_iter().map(planned).collect())
    }

    async fn identify_until(
        &self,
        address: &str,
        deadline: Duration,
    ) -> Result<IdentifyResponse, ServerError> {
        loop {
            let error = match self.identify(address, 0).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if is_rejection(&error) || self.runtime.now() >= deadline {
                return Err(error);
            }
            self.runtime.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Calls `Identify` on the node at `address`.
    pub(crate) async fn identify(
        &self,
        address: &str,
        cluster_id: u64,
    ) -> Result<IdentifyResponse, ServerError> {
        let call = async {
            let mut client = self.peers.node_client(address).await?;
            Ok(client.identify(IdentifyRequest { cluster_id }).await?.into_inner())
        };
        let response = self.runtime.timeout(IDENTIFY_TIMEOUT, call).await;
        let response = response.unwrap_or(Err(ServerError::Timeout { what: "the response" }));
        if response.is_err() {
            self.peers.forget(address);
        }
        response
    }

    async fn distribute(self: &Arc<Self>, plan: &BootstrapPlan) -> Result<(), ServerError> {
        let deadline = self.runtime.now() + INIT_TIMEOUT;
        let lowest = plan.stores.iter().min_by_key(|store| &store.address);
        if let Some(first) = lowest
            && let Err(error) = self.send_plan(plan, first, deadline).await
        {
            if is_other_cluster(&error) {
                // The plan was sent to no other node, so none can have accepted it.
                self.records.abandon_init()?;
                return Err(init_refused(first, &error));
            }
            return Err(init_unfinished(first, &error));
        }
        let all = plan.stores.iter().map(|store| async move {
            let sent = self.send_plan(plan, store, deadline).await;
            sent.map_err(|error| init_unfinished(store, &error))
        });
        join_all(all).await.into_iter().collect()
    }

    /// Sends the plan to one store. Retries until it accepts, turns out to belong to another cluster, or `deadline`
    /// passes.
    pub(crate) async fn send_plan(
        self: &Arc<Self>,
        plan: &BootstrapPlan,
        store: &PlannedStore,
        deadline: Duration,
    ) -> Result<(), ServerError> {
        if self.records.has_accepted_plan(store.id)? {
            return Ok(());
        }
        loop {
            let sent = match store.address == self.address {
                true => self.accept_plan(plan.cluster, store.id, plan.clone()).await,
                false => self.send_plan_once(plan, store).await,
            };
            match sent {
                Err(error) if !is_other_cluster(&error) && self.runtime.now() < deadline => {
                    tracing::debug!(address = store.address, %error, "cannot deliver the plan yet");
                    self.runtime.sleep(RETRY_BACKOFF).await;
                }
                done => {
                    done?;
                    return self.records.record_accepted_plan(store.id);
                }
            }
        }
    }

    async fn send_plan_once(
        &self,
        plan: &BootstrapPlan,
        store: &PlannedStore,
    ) -> Result<(), ServerError> {
        let call = async {
            let mut client = self.peers.node_client(&store.address).await?;
            let request = BootstrapRequest {
                cluster_id: plan.cluster.get(),
                store_id: store.id.get(),
                plan: plan.encode(),
            };
            client.bootstrap(request).await?;
            Ok(())
        };
        let sent = self.runtime.timeout(BOOTSTRAP_TIMEOUT, call).await;
        let sent = sent.unwrap_or(Err(ServerError::Timeout { what: "delivery of the plan" }));
        if sent.is_err() {
            self.peers.forget(&store.address);
        }
        sent
    }

    /// Makes this node `store` of the planned cluster. Idempotent.
    pub(crate) async fn accept_plan(
        self: &Arc<Self>,
        cluster: ClusterId,
        store: StoreId,
        plan: BootstrapPlan,
    ) -> Result<(), ServerError> {
        let _joining = self.joining.lock().await;
        if let Some(identity) = self.records.identity()? {
            if identity.cluster != cluster {
                let ours = identity.cluster;
                return Err(ServerError::WrongCluster { ours, theirs: cluster });
            }
            identity.verify(cluster, store)?;
            // Succeed only if the store has started, which implies that its ranges exist.
            return self.running().map(drop);
        }
        if plan.cluster != cluster || plan.stores.iter().all(|planned| planned.id != store) {
            return Err(ServerError::Invalid("the plan does not include this store".to_owned()));
        }
        let own = self.records.plan()?.map(|own| own.cluster);
        if let Some(own) = own.filter(|own| *own != cluster) {
            let why = format!("it is already initialising cluster {own}");
            return Err(ServerError::InitUnfinished { address: self.address.clone(), why });
        }
        self.become_member(StoreIdentity { cluster, store, boot_count: 1 }, plan).await
    }

    /// Persists the identity and starts the store. The caller holds `joining`.
    pub(crate) async fn become_member(
        self: &Arc<Self>,
        identity: StoreIdentity,
        plan: BootstrapPlan,
    ) -> Result<(), ServerError> {
        self.records.join(&identity, &plan)?;
        start_store::start(self, identity, plan).await.inspect_err(|error| {
            // After a restart, the node resumes from the persisted identity.
            tracing::error!(%error, "cannot start as a member; restart this node");
        })
    }
}

pub(crate) fn is_other_cluster(error: &ServerError) -> bool {
    let wrong = ServerError::WrongCluster { ours: ClusterId(0), theirs: ClusterId(0) };
    match error {
        ServerError::Remote { code, .. } => code == wrong.code(),
        error => error.code() == wrong.code(),
    }
}

fn init_refused(store: &PlannedStore, error: &ServerError) -> ServerError {
    ServerError::InitRefused { address: store.address.clone(), why: error.to_string() }
}

fn init_unfinished(store: &PlannedStore, error: &ServerError) -> ServerError {
    ServerError::InitUnfinished { address: store.address.clone(), why: error.to_string() }
}

/// Runs `Init` and `Bootstrap` requests for the services. Holds the node weakly, because the node holds its services.
pub(crate) struct Bootstrapper(pub(crate) Weak<NodeState>);

#[tonic::async_trait]
impl InitHook for Bootstrapper {
    async fn init(&self, ranges: u32) -> Result<InitResponse, ServerError> {
        let node = self.0.upgrade().ok_or(ServerError::Shutdown)?;
        let runtime = node.runtime.clone();
        detached(&*runtime, Box::pin(async move { node.init(ranges).await })).await
    }
}

#[tonic::async_trait]
impl BootstrapHook for Bootstrapper {
    async fn accept_plan(
        &self,
        cluster: ClusterId,
        store: StoreId,
        plan: BootstrapPlan,
    ) -> Result<(), ServerError> {
        let node = self.0.upgrade().ok_or(ServerError::Shutdown)?;
        let runtime = node.runtime.clone();
        let work = async move { node.accept_plan(cluster, store, plan).await };
        detached(&*runtime, Box::pin(work)).await
    }
}
