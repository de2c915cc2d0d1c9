//! Requests the nodes' reports. Every request has a timeout, and a round contacts all nodes concurrently, so a dead
//! node costs at most one timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::StoreState;
use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{IdentifyRequest, NodeInfo, NodesRequest, StatusRequest};
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_proto::cribwork::monitor::{NodeReport, ReportRequest};
use cribwork_rpc::{PeerClients, ServerError};
use cribwork_transport::TcpConnector;
use cribwork_transport::TransportError;
use cribwork_types::{Runtime, RuntimeExt};
use futures::future::{join, join_all};
use parking_lot::Mutex;
use tonic::Code;

use super::survey::{Contact, NoAnswer, PlacementView, Survey, store_of};

/// Addresses that one survey asks beyond its endpoints: more than any cluster has stores.
const ADDRESSES_MAX: usize = 1024;
/// The placement leader's timeout, as a multiple of a report's. A new leader first waits for heartbeats.
const PLACEMENT_LIMITS: u32 = 2;

/// Asks nodes about themselves. Connections stay open between rounds.
pub struct Prober {
    peers: Arc<PeerClients>,
    runtime: Arc<dyn Runtime>,
    /// What a survey asks each node.
    request: ReportRequest,
    /// Set if a store whose address does not lead to it is asked through an endpoint.
    relays: Option<Arc<Relays>>,
}

/// The stores that are reached through an endpoint. The probers of one program share it.
pub struct Relays {
    /// The endpoint for each advertised address.
    endpoints: Mutex<BTreeMap<String, String>>,
    /// Called with the address of a store that has responded in this way.
    notice: Box<dyn Fn(&str) + Send + Sync>,
}

impl Relays {
    pub fn new(notice: impl Fn(&str) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { endpoints: Mutex::default(), notice: Box::new(notice) })
    }
}

impl Prober {
    /// Creates a prober that connects over TCP.
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self::over(Arc::new(PeerClients::new(Arc::new(TcpConnector), runtime.clone())), runtime)
    }

    /// Creates a prober that connects through `connector`, for example over TLS.
    pub fn with_connector(
        connector: Arc<dyn cribwork_transport::Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        Self::over(Arc::new(PeerClients::new(connector, runtime.clone())), runtime)
    }

    #[doc(hidden)]
    pub fn over(peers: Arc<PeerClients>, runtime: Arc<dyn Runtime>) -> Self {
        Self { peers, runtime, request: ReportRequest::default(), relays: None }
    }

    /// Asks a store through an endpoint if its own address does not lead to it.
    #[doc(hidden)]
    pub fn relaying(self, relays: Arc<Relays>) -> Self {
        Self { relays: Some(relays), ..self }
    }

    /// The endpoint through which a survey has reached `address`.
    fn relay_of(&self, address: &str) -> Option<String> {
        self.relays.as_ref()?.endpoints.lock().get(address).cloned()
    }

    /// A connection that leads to the node at `address`, in the way in which a survey has reached it.
    #[doc(hidden)]
    pub async fn channel(&self, address: &str, to: Addressee) -> Result<Addressed, ServerError> {
        let Some(endpoint) = self.relay_of(address) else {
            return Ok(to.on(self.peers.channel(address).await?));
        };
        let channel = to.through(self.peers.channel(&endpoint).await?, address);
        channel.ok_or_else(|| ServerError::Invalid(format!("cannot relay to {address}")))
    }

    /// Makes the next call to `address` connect again.
    #[doc(hidden)]
    pub fn forget(&self, address: &str) {
        self.peers.forget(self.relay_of(address).as_deref().unwrap_or(address));
    }

    /// Makes surveys collect what [`super::stop_risk`] needs.
    #[doc(hidden)]
    pub fn with_stop_checks(mut self) -> Self {
        self.request.with_stop_check = true;
        self
    }

    /// Asks the endpoints, then placement and every store at its advertised address.
    ///
    /// Each node has `limit` to accept a connection and `limit` to answer. The whole survey takes at most `total`.
    pub async fn survey(&self, endpoints: &[String], limit: Duration, total: Duration) -> Survey {
        let deadline = self.runtime.now().saturating_add(total);
        // Half of what is left, so that later steps have time too.
        let within = |limit: Duration| limit.min(deadline.saturating_sub(self.runtime.now()) / 2);
        let mut seen = BTreeSet::new();
        let endpoints = endpoints.iter().filter(|address| seen.insert(*address)).cloned().collect();
        let contacts = self.ask_all(endpoints, true, within(limit)).await;
        let mut survey = Survey { contacts, placement: None };

        let placement_limit = limit.saturating_mul(PLACEMENT_LIMITS);
        let placement = self.placement(&survey, within(placement_limit));
        let stores = self.ask_stores(&survey, within(limit));
        let (placement, stores) = join(placement, stores).await;
        survey.contacts.extend(stores);
        survey.placement = placement;

        // No endpoint knew a leader, but one of the other stores may be it.
        let is_new_leader = |it: &Contact| !it.is_endpoint && it.answer.as_ref().is_ok_and(leads);
        if survey.placement.is_none() && survey.contacts.iter().any(is_new_leader) {
            survey.placement = self.placement(&survey, within(placement_limit)).await;
        }
        let late = self.ask_stores(&survey, within(limit)).await;
        survey.contacts.extend(late);
        survey
    }

    /// The report of the node at `address`, with its effective configuration.
    ///
    /// # Errors
    /// [`NoAnswer`] if the connection, or then the answer, takes longer than `limit`.
    pub async fn settings(&self, address: &str, limit: Duration) -> Result<NodeReport, NoAnswer> {
        self.ask(address, ReportRequest { with_settings: true, ..Default::default() }, limit).await
    }

    #[doc(hidden)]
    pub async fn ask_all(
        &self,
        addresses: Vec<String>,
        is_endpoint: bool,
        limit: Duration,
    ) -> Vec<Contact> {
        let ask = |address: String| async move {
            let answer = self.ask(&address, self.request, limit).await;
            Contact { address, is_endpoint, answer }
        };
        join_all(addresses.into_iter().map(ask)).await
    }

    /// Asks the stores that `survey` lists and has not asked.
    async fn ask_stores(&self, survey: &Survey, limit: Duration) -> Vec<Contact> {
        let ask = |address: String| async move {
            let answer = self.ask_store(survey, &address, limit).await;
            Contact { address, is_endpoint: false, answer }
        };
        join_all(not_asked(survey).into_iter().map(ask)).await
    }

    async fn ask_store(
        &self,
        survey: &Survey,
        address: &str,
        limit: Duration,
    ) -> Result<NodeReport, NoAnswer> {
        let (Some(relays), Some((endpoint, member))) = (&self.relays, survey.members().next())
        else {
            return self.ask(address, self.request, limit).await;
        };
        let is_ours = |report: &NodeReport| report.cluster_id == member.cluster_id;
        let direct = match self.relay_of(address) {
            Some(_) => Err(NoAnswer::NoConnection(format!("not reached through {endpoint}"))),
            None => match self.connect(address, limit).await {
                Err(why) => Err(why),
                Ok(()) => match self.ask(address, self.request, limit).await {
                    Ok(report) if is_ours(&report) => return Ok(report),
                    Err(NoAnswer::TimedOut) => return Err(NoAnswer::TimedOut),
                    foreign => foreign,
                },
            },
        };
        relays.endpoints.lock().insert(address.to_owned(), endpoint.to_owned());
        // An older endpoint reports on itself instead.
        let is_it = |it: &NodeReport| it.node.as_ref().is_some_and(|node| node.address == address);
        match self.ask(address, self.request, limit).await {
            Ok(report) if is_ours(&report) && is_it(&report) => {
                (relays.notice)(address);
                Ok(report)
            }
            _ => {
                relays.endpoints.lock().remove(address);
                direct
            }
        }
    }

    /// With TLS, connecting takes more round trips than a request, so it has its own limit.
    async fn connect(&self, address: &str, limit: Duration) -> Result<(), NoAnswer> {
        let connected =
            self.runtime.timeout(limit, self.channel(address, Addressee::default())).await;
        connected.map_err(|_| NoAnswer::TimedOut)?.map(drop).map_err(no_answer)
    }

    async fn ask(
        &self,
        address: &str,
        request: ReportRequest,
        limit: Duration,
    ) -> Result<NodeReport, NoAnswer> {
        self.connect(address, limit).await?;
        let once = || async move { self.report(address, request).await.map_err(no_answer) };
        let call = async {
            match once().await {
                // A process that is dying also breaks a connection, but it refuses the next one.
                Err(NoAnswer::NotANode) => {
                    self.forget(address);
                    once().await
                }
                answer => answer,
            }
        };
        let answer = self.runtime.timeout(limit, call).await.unwrap_or(Err(NoAnswer::TimedOut));
        answer.inspect_err(|_| self.forget(address))
    }

    async fn report(
        &self,
        address: &str,
        request: ReportRequest,
    ) -> Result<NodeReport, ServerError> {
        let channel = self.channel(address, Addressee::default()).await?;
        match MonitorClient::new(channel).report(request).await {
            Err(status) if status.code() == Code::Unimplemented => self.identify(address).await,
            answer => Ok(answer?.into_inner()),
        }
    }

    /// Builds a minimal report for a node whose build lacks the `Monitor` service.
    async fn identify(&self, address: &str) -> Result<NodeReport, ServerError> {
        let mut client = self.peers.node_client(address).await?;
        let it = client.identify(IdentifyRequest { cluster_id: 0 }).await?.into_inner();
        let node = NodeInfo {
            store: it.store_id,
            address: it.address,
            http: it.http,
            zone: it.zone,
            state: StoreState::Up.name().to_owned(),
            ..NodeInfo::default()
        };
        // An unfinished `init` has a cluster id before it has a store.
        let cluster_id = if it.store_id == 0 { 0 } else { it.cluster_id };
        Ok(NodeReport { cluster_id, instance: it.instance, node: Some(node), ..Default::default() })
    }

    /// Asks the placement leader, or else a member that can forward to it. Asks nothing if no member knows a leader.
    async fn placement(&self, survey: &Survey, limit: Duration) -> Option<PlacementView> {
        let find = |wanted: fn(&NodeReport) -> bool| survey.members().find(|(_, it)| wanted(it));
        let (address, _) = find(leads)
            .or_else(|| find(|report| report.placement_leader != 0))
            .or_else(|| find(|report| report.version.is_empty()))?;
        let call = async {
            let mut admin =
                AdminClient::new(self.channel(address, Addressee::default()).await.ok()?);
            let status = admin.status(StatusRequest {}).await.ok()?.into_inner();
            let nodes = admin.nodes(NodesRequest {}).await.ok()?.into_inner().nodes;
            Some(PlacementView { status, nodes })
        };
        self.runtime.timeout(limit, call).await.ok()?
    }
}

fn leads(report: &NodeReport) -> bool {
    report.placement_leader != 0 && report.placement_leader == store_of(report)
}

/// Advertised addresses that the survey has not asked yet.
fn not_asked(survey: &Survey) -> Vec<String> {
    let stores = survey.listed().into_iter();
    let stores = stores.filter(|node| node.state != StoreState::Decommissioned.name());
    let addresses: BTreeSet<String> = stores.map(|node| node.address).collect();
    let new = addresses.into_iter().filter(|address| survey.contact(address).is_none());
    new.take(ADDRESSES_MAX).collect()
}

fn no_answer(error: ServerError) -> NoAnswer {
    match error {
        ServerError::Transport(
            TransportError::Unreachable { why, .. } | TransportError::InvalidAddress { why, .. },
        ) => {
            // The last of the causes is the system's, such as "Connection refused (os error 111)".
            let cause = why.rsplit(": ").next().unwrap_or_default();
            NoAnswer::NoConnection(
                cause.split(" (os error").next().unwrap_or_default().to_lowercase(),
            )
        }
        ServerError::Transport(_) => NoAnswer::TimedOut,
        // A node's own refusal carries a code.
        ServerError::Remote { code, message, .. } if !code.is_empty() => {
            NoAnswer::NoConnection(message)
        }
        _ => NoAnswer::NotANode,
    }
}
