//! The placement driver over gRPC. Any node accepts requests and forwards them to the placement leader; connecting to
//! the leader saves that hop. When a node fails, the client moves to the next one.
//!
//! A background task keeps the list of members current, so the client outlives all nodes that it was started with.

mod keyspaces;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::{ConvertError, metapb, pdpb};
use cribwork_types::{
    ClusterId, KeyRange, RangeId, ReplicaDescriptor, Runtime, RuntimeExt, StoreId, Timestamp,
    mutant,
};
use parking_lot::RwLock;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::{GrpcConnector, RESPONSE_BYTES_MAX, repeatable_error};
use crate::channel::endpoints::{REFRESH_PERIOD, Survey, none_responds};
use crate::channel::health_probe::{PROBE_DELAY, ResponseWait};
use crate::channel::region::descriptor;
use crate::channel::{
    ChannelError, KeyspaceChannel, Members, PdChannel, RangeLocation, StoreAddress,
};

/// Most timestamp requests in flight on one stream. The client sends one at a time.
const TSO_QUEUE_MAX: usize = 4;
/// How long the client tries to reach the leader after it has reached another node.
const LEADER_HOP: Duration = Duration::from_millis(600);
/// Round trips that it may take in addition: for TCP, TLS and the first call.
const HOP_ROUND_TRIPS: u32 = 4;
/// How long the client avoids a node that has let a request time out. A stuck node still answers probes, and is
/// reported as leader until the others have elected a new one.
const AVOID_FOR: Duration = Duration::from_secs(5);

/// The most members that a client remembers. A placement group has five, and a few more while it changes.
const MEMBERS_MAX: usize = 16;
/// How a placement driver says that it does not know a store. The text is the same in TiKV's.
const UNKNOWN_STORE: &str = "invalid store ID";

type Client = PdClient<Addressed>;

/// A connection to one responsive node.
struct Link {
    address: String,
    client: Client,
    /// The connection of `client`.
    channel: Addressed,
    /// How long the first call took.
    round_trip: Duration,
    /// Set if the leader was avoided: when to look for it again, on the runtime's clock.
    detour_until: OnceLock<Duration>,
    /// The idle timestamp streams, at most as many as the client has had requests in flight. A request takes one out,
    /// so that a cancelled request does not leave a stream with an unread response.
    tso: parking_lot::Mutex<Vec<TsoStream>>,
}

struct TsoStream {
    requests: mpsc::Sender<pdpb::TsoRequest>,
    responses: Streaming<pdpb::TsoResponse>,
}

pub(super) struct GrpcPd {
    connector: GrpcConnector,
    /// The endpoints from the client options.
    endpoints: Vec<String>,
    cluster: ClusterId,
    /// The member addresses from the last `GetMembers` response.
    members: RwLock<Vec<String>>,
    link: RwLock<Option<Arc<Link>>>,
    /// The node that failed last. The next search tries it last.
    failed: RwLock<Option<String>>,
    /// Until when each node is avoided, on the runtime's clock; at most one entry for each node.
    avoided: RwLock<BTreeMap<String, Duration>>,
    /// Held while searching for a node.
    searching: Mutex<()>,
    /// See [`PdChannel::reaches_members`].
    reaches_members: AtomicBool,
    /// Ends the task of [`follow_members`] when it is dropped.
    _following: oneshot::Sender<()>,
}

/// Refreshes the members of `pd` until `dropped` completes. An idle client does so too, because it would otherwise know
/// no running node at its next call.
async fn follow_members(
    pd: Weak<GrpcPd>,
    runtime: Arc<dyn Runtime>,
    mut dropped: oneshot::Receiver<()>,
) {
    while runtime.timeout(REFRESH_PERIOD, &mut dropped).await.is_err() {
        let Some(pd) = pd.upgrade() else { return };
        if let Err(error) = pd.refresh_members().await {
            tracing::debug!(%error, "cannot refresh the cluster's members");
        }
    }
}

impl GrpcPd {
    pub(super) async fn connect(
        connector: GrpcConnector,
        endpoints: Vec<String>,
    ) -> Result<Arc<Self>, ChannelError> {
        let (runtime, limit) = (&*connector.runtime, connector.connect_timeout);
        let survey = Survey::take(runtime, &connector, &endpoints, limit).await?;
        let (following, dropped) = oneshot::channel();
        let mut pd = Self {
            connector,
            members: RwLock::new(Vec::new()),
            endpoints,
            cluster: survey.cluster().unwrap_or(ClusterId(0)),
            link: RwLock::new(None),
            failed: RwLock::new(None),
            avoided: RwLock::default(),
            searching: Mutex::default(),
            reaches_members: AtomicBool::new(false),
            _following: following,
        };
        let (link, members) = pd.find_node(&survey).await?;
        pd.cluster = members.cluster;
        pd.adopt(link, members);
        let pd = Arc::new(pd);
        let runtime = &pd.connector.runtime;
        if pd.connector.dial.follows_members() && !mutant!("members-never-refreshed") {
            runtime.spawn(Box::pin(follow_members(Arc::downgrade(&pd), runtime.clone(), dropped)));
        }
        Ok(pd)
    }

    /// Asks the current node for the members, and moves to the leader if that is another node. A node that has left the
    /// cluster may still respond, but with the members of that time.
    async fn refresh_members(&self) -> Result<(), ChannelError> {
        let members = match self.members().await {
            // The failure has dropped the link, so this call goes to another node.
            Err(ChannelError::Unsent(_) | ChannelError::Unknown(_)) => self.members().await?,
            members => members?,
        };
        let is_at_leader =
            |link: &Link, members: &Members| members.leader.as_ref() == Some(&link.address);
        let stays = self.link.read().as_ref().is_some_and(|link| is_at_leader(link, &members));
        let is_new = members.addresses.iter().any(|it| !self.members.read().contains(it));
        self.remember(members.addresses);
        // A client behind a balancer tries the members' own addresses only when they change.
        if !stays && (self.reaches_members() || is_new) {
            let (link, members) = self.find_node(&Survey::default()).await?;
            if is_at_leader(&link, &members) {
                self.adopt(link, members);
            }
        }
        Ok(())
    }

    /// Replaces the known members. A node that has just joined may know none yet.
    fn remember(&self, mut addresses: Vec<String>) {
        addresses.truncate(MEMBERS_MAX);
        if !addresses.is_empty() {
            *self.members.write() = addresses;
        }
    }

    /// True if the client reaches the members, and `address` is none of them. It may be the alias of one, or else it
    /// may be gone or belong to another cluster by now.
    fn is_outsider(&self, address: &String) -> bool {
        self.reaches_members() && !self.members.read().contains(address)
    }

    fn header(&self) -> Option<pdpb::RequestHeader> {
        Some(pdpb::RequestHeader { cluster_id: self.cluster.get(), sender_id: 0 })
    }

    /// The header of a range lookup, which says in which form this client wants bounds.
    fn lookup_header(&self) -> Option<pdpb::RequestHeader> {
        let sender_id = BoundsView::of_own_client().sender_id();
        Some(pdpb::RequestHeader { cluster_id: self.cluster.get(), sender_id })
    }

    fn adopt(&self, link: Arc<Link>, members: Members) {
        self.reaches_members.fetch_or(members.addresses.contains(&link.address), Ordering::Relaxed);
        self.remember(members.addresses);
        *self.link.write() = Some(link);
    }

    async fn try_node(&self, address: &str) -> Result<(Arc<Link>, Members), ChannelError> {
        let channel = self.connector.dial_at(address).await?;
        let mut caller = PdClient::new(channel.clone());
        let limit = self.connector.attempt_timeout;
        let begun = self.connector.runtime.now();
        let request = caller.get_members(pdpb::GetMembersRequest::default());
        let response = self.connector.runtime.timeout(limit, request).await;
        let response = response
            .map_err(|timed_out| ChannelError::Unknown(format!("{address}: {timed_out}")))?
            .map_err(repeatable_error)?
            .into_inner();
        let members = members_of(response)?;
        let (ours, theirs) = (self.cluster, members.cluster);
        if ours != ClusterId(0) && theirs != ours {
            let why = format!("{address} belongs to cluster {theirs}, not {ours}");
            return Err(ChannelError::refused(why));
        }
        // The channel may reconnect, and then reach another process.
        let channel = Addressee::cluster(theirs).on(channel);
        let client = Client::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let round_trip = self.connector.runtime.now().saturating_sub(begun).min(PROBE_DELAY * 2);
        let (address, tso) = (address.to_owned(), parking_lot::Mutex::default());
        Ok((
            Arc::new(Link {
                address,
                client,
                channel,
                round_trip,
                detour_until: OnceLock::new(),
                tso,
            }),
            members,
        ))
    }

    /// Finds a responsive node, preferably the leader. Starts with the members that `survey` found.
    async fn find_node(&self, survey: &Survey) -> Result<(Arc<Link>, Members), ChannelError> {
        let mut addresses = self.endpoints.clone();
        for member in self.members.read().iter() {
            if !addresses.contains(member) {
                addresses.push(member.clone());
            }
        }
        // A random start spreads clients over the nodes.
        let start = self.connector.runtime.random_u64() as usize % addresses.len().max(1);
        addresses.rotate_left(start);
        let failed = self.failed.write().take();
        addresses.sort_by_cached_key(|address| {
            let has_failed = Some(address) == failed.as_ref();
            (
                self.is_avoided(address),
                has_failed,
                self.is_outsider(address),
                !survey.is_member(address),
            )
        });
        if !self.reaches_members() {
            // Each address that drops packets costs a timeout, while a balancer may lead to a live node at once.
            addresses.sort_by_key(|address| !self.endpoints.contains(address));
            addresses.truncate(self.endpoints.len() + 1);
        }
        let mut last = ChannelError::Unsent("no endpoints".to_owned());
        for address in &addresses {
            match self.try_node(address).await {
                Ok(found) => {
                    let leader = found.1.leader.clone().filter(|leader| leader != address);
                    let Some(leader) = leader else { return Ok(found) };
                    if self.is_avoided(&leader) {
                        found
                            .0
                            .detour_until
                            .get_or_init(|| self.connector.runtime.now() + AVOID_FOR);
                        return Ok(found);
                    }
                    // A leader that has just failed is still reported for a while. Fall back to this node, which
                    // forwards.
                    let limit = LEADER_HOP + found.0.round_trip * HOP_ROUND_TRIPS;
                    let hop = self.connector.runtime.timeout(limit, self.try_node(&leader));
                    // Before the first response, this client does not know its cluster, so `try_node` accepts any.
                    let is_same = |it: &(_, Members)| it.1.cluster == found.1.cluster;
                    return Ok(hop
                        .await
                        .ok()
                        .and_then(Result::ok)
                        .filter(is_same)
                        .unwrap_or(found));
                }
                // Another cluster may run at a member's address.
                Err(_) if !self.endpoints.contains(address) && !self.reaches_members() => {}
                // The other nodes would refuse too, and one that is down would hide the reason.
                Err(error) if error.is_denied() => return Err(error),
                Err(error) => last = error,
            }
        }
        match last {
            ChannelError::Unsent(why) if self.reaches_members() => {
                Err(ChannelError::Unsent(none_responds(&addresses, &why)))
            }
            last => Err(last),
        }
    }

    fn is_avoided(&self, address: &str) -> bool {
        self.avoided.read().get(address).is_some_and(|until| self.connector.runtime.now() < *until)
    }

    fn avoid(&self, address: &str) {
        let (now, mut avoided) = (self.connector.runtime.now(), self.avoided.write());
        avoided.retain(|_, until| now < *until);
        avoided.insert(address.to_owned(), now + AVOID_FOR);
    }

    async fn link(&self) -> Result<Arc<Link>, ChannelError> {
        if let Some(link) = self.link.read().clone() {
            return Ok(link);
        }
        let _searching = self.searching.lock().await;
        if let Some(link) = self.link.read().clone() {
            return Ok(link);
        }
        let (link, members) = self.find_node(&Survey::default()).await?;
        self.adopt(link.clone(), members);
        Ok(link)
    }

    fn drop_link(&self, link: &Arc<Link>) {
        let mut current = self.link.write();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, link)) {
            *current = None;
            *self.failed.write() = Some(link.address.clone());
        }
    }

    /// Runs one request with a timeout. Drops the link if it fails or stops responding.
    async fn on_link<T, F>(
        &self,
        run: impl FnOnce(Arc<Link>) -> F + Send,
    ) -> Result<T, ChannelError>
    where
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        let link = self.link().await?;
        let limit = self.connector.attempt_timeout;
        // Any node serves `GetMembers` locally, so this probe does not depend on other nodes.
        let probe = || {
            let mut client = link.client.clone();
            async move {
                let members = client.get_members(pdpb::GetMembersRequest::default()).await;
                members.map(drop).map_err(repeatable_error)
            }
        };
        let who = || format!("the placement driver at {}", link.address);
        let mut wait = ResponseWait::new(&*self.connector.runtime, limit, link.round_trip);
        // The responses are small, and none holds up a probe.
        let outcome = wait.run(who, run(link.clone()), probe, || 0).await;
        if outcome.is_err() && wait.is_overdue() {
            self.avoid(&link.address);
        }
        let outcome = outcome.map_err(|error| match error.is_wrong_cluster() {
            true => ChannelError::Unsent(format!("{}: {error}", link.address)),
            false => error,
        });
        let now = || self.connector.runtime.now();
        let ends_detour = link.detour_until.get().is_some_and(|until| now() >= *until);
        if ends_detour || matches!(outcome, Err(ChannelError::Unsent(_) | ChannelError::Unknown(_)))
        {
            self.drop_link(&link);
        }
        outcome
    }

    async fn call<T, F>(&self, call: impl FnOnce(Client) -> F + Send) -> Result<T, ChannelError>
    where
        T: Send,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.on_link(|link| {
            let response = call(link.client.clone());
            async move { response.await.map(Response::into_inner).map_err(repeatable_error) }
        })
        .await
    }

    /// The stores that have not been removed.
    async fn stores(&self) -> Result<Vec<metapb::Store>, ChannelError> {
        let request =
            pdpb::GetAllStoresRequest { header: self.header(), exclude_tombstone_stores: true };
        let mut response =
            self.call(|mut pd| async move { pd.get_all_stores(request).await }).await?;
        checked(response.header)?;
        response.stores.retain(|store| store.state() != metapb::StoreState::Tombstone);
        Ok(response.stores)
    }
}

impl Link {
    /// Opens a stream with `request` already queued: some servers send no headers before the first request.
    async fn open_tso(&self, request: pdpb::TsoRequest) -> Result<TsoStream, ChannelError> {
        let (requests, queue) = mpsc::channel(TSO_QUEUE_MAX);
        let full = |_| ChannelError::Unsent("the timestamp stream is full".to_owned());
        requests.try_send(request).map_err(full)?;
        let responses = self.client.clone().tso(ReceiverStream::new(queue)).await;
        let responses = responses.map_err(repeatable_error)?.into_inner();
        Ok(TsoStream { requests, responses })
    }

    async fn tso(&self, request: pdpb::TsoRequest) -> Result<Timestamp, ChannelError> {
        let idle = self.tso.lock().pop();
        let count = request.count;
        let ended = || ChannelError::Unknown("the timestamp stream has ended".to_owned());
        let mut stream = match idle {
            Some(stream) => {
                stream.requests.send(request).await.map_err(|_| ended())?;
                stream
            }
            None => self.open_tso(request).await?,
        };
        let response =
            stream.responses.message().await.map_err(repeatable_error)?.ok_or_else(ended)?;
        checked(response.header)?;
        let last = response.timestamp.ok_or_else(|| missing("timestamp"))?;
        let last = Timestamp::try_from(last).map_err(unconvertible)?;
        if response.count != count || last.logical() + 1 < u64::from(count) {
            return Err(ChannelError::Unknown(
                "the response has the wrong number of timestamps".to_owned(),
            ));
        }
        self.tso.lock().push(stream);
        Ok(last)
    }
}

/// Returns the cluster id from a response header, or the error in it.
fn checked(header: Option<pdpb::ResponseHeader>) -> Result<ClusterId, ChannelError> {
    let header = header.ok_or_else(|| missing("header"))?;
    match header.error {
        None => Ok(ClusterId(header.cluster_id)),
        Some(error) => Err(ChannelError::Refused {
            code: String::new(),
            hint: String::new(),
            retryable: !is_permanent(&error),
            message: error.message,
        }),
    }
}

/// Most other errors mean that there is no leader yet, or that the leader's state is still incomplete.
fn is_permanent(error: &pdpb::Error) -> bool {
    use pdpb::ErrorType::{IncompatibleVersion, InvalidValue};
    matches!(error.r#type(), IncompatibleVersion | InvalidValue)
        || error.message.contains("mismatch cluster id")
}

fn missing(what: &str) -> ChannelError {
    ChannelError::Unknown(format!("the placement driver's response has no {what}"))
}

fn unconvertible(error: ConvertError) -> ChannelError {
    ChannelError::Unknown(error.to_string())
}

fn address_of(member: &pdpb::Member) -> Option<String> {
    let url = member.client_urls.first()?;
    Some(super::without_scheme(url).to_owned())
}

fn members_of(response: pdpb::GetMembersResponse) -> Result<Members, ChannelError> {
    Ok(Members {
        cluster: checked(response.header)?,
        addresses: response.members.iter().filter_map(address_of).collect(),
        leader: response.leader.as_ref().and_then(address_of),
    })
}

fn location(
    region: metapb::Region,
    leader: Option<metapb::Peer>,
) -> Result<RangeLocation, ChannelError> {
    Ok(RangeLocation {
        range: descriptor(region).map_err(unconvertible)?,
        leader: leader.and_then(|peer| ReplicaDescriptor::try_from(peer).ok()),
    })
}

fn found(response: pdpb::GetRegionResponse) -> Result<Option<RangeLocation>, ChannelError> {
    checked(response.header)?;
    response.region.map(|region| location(region, response.leader)).transpose()
}

#[async_trait]
impl PdChannel for GrpcPd {
    fn cluster(&self) -> Option<ClusterId> {
        Some(self.cluster)
    }

    fn reaches_members(&self) -> bool {
        self.reaches_members.load(Ordering::Relaxed)
    }

    fn member_addresses(&self) -> Vec<String> {
        if self.reaches_members() { self.members.read().clone() } else { Vec::new() }
    }

    fn keyspaces(&self) -> Option<&dyn KeyspaceChannel> {
        Some(self)
    }

    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError> {
        if let Some(node) = self.connector.dial.own_node()
            && let Some(last) = node.tso(count).await
        {
            return Ok(last);
        }
        let request = pdpb::TsoRequest { header: self.header(), count, ..Default::default() };
        self.on_link(|link| async move { link.tso(request).await }).await
    }

    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        let request = pdpb::GetRegionRequest {
            header: self.lookup_header(),
            region_key: key,
            need_buckets: false,
        };
        found(self.call(|mut pd| async move { pd.get_region(request).await }).await?)
    }

    async fn get_prev_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        let request = pdpb::GetRegionRequest {
            header: self.lookup_header(),
            region_key: key,
            need_buckets: false,
        };
        found(self.call(|mut pd| async move { pd.get_prev_region(request).await }).await?)
    }

    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError> {
        let request = pdpb::GetRegionByIdRequest {
            header: self.lookup_header(),
            region_id: id.get(),
            need_buckets: false,
        };
        found(self.call(|mut pd| async move { pd.get_region_by_id(request).await }).await?)
    }

    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError> {
        let request = pdpb::ScanRegionsRequest {
            header: self.lookup_header(),
            start_key: span.start,
            limit: i32::try_from(limit).unwrap_or(i32::MAX),
            end_key: span.end,
        };
        let response = self.call(|mut pd| async move { pd.scan_regions(request).await }).await?;
        checked(response.header)?;
        response
            .regions
            .into_iter()
            .filter_map(|entry| Some(location(entry.region?, entry.leader)))
            .collect()
    }

    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError> {
        let request = pdpb::GetStoreRequest { header: self.header(), store_id: id.get() };
        let response = self.call(|mut pd| async move { pd.get_store(request).await }).await;
        // Only an old route leads to such a store. To the caller it is down, and its address may be another's by now.
        let removed = || ChannelError::Unsent(format!("store {id} has been removed"));
        let store = match response.and_then(|it| checked(it.header).map(|_| it.store)) {
            Err(ChannelError::Refused { message, .. }) if message.contains(UNKNOWN_STORE) => {
                return Err(removed());
            }
            store => store?.ok_or_else(|| missing("store"))?,
        };
        if store.state() == metapb::StoreState::Tombstone {
            return Err(removed());
        }
        Ok(StoreAddress { id: StoreId(store.id), address: store.address })
    }

    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError> {
        let stores = self.stores().await?.into_iter();
        Ok(stores.map(|it| StoreAddress { id: StoreId(it.id), address: it.address }).collect())
    }

    async fn store_versions(&self) -> Result<Vec<String>, ChannelError> {
        Ok(self.stores().await?.into_iter().map(|store| store.version).collect())
    }

    async fn store_zones(&self) -> Result<Vec<(StoreId, String)>, ChannelError> {
        let zone = |store: metapb::Store| {
            Some((StoreId(store.id), store.labels.into_iter().find(|it| it.key == "zone")?.value))
        };
        Ok(self.stores().await?.into_iter().filter_map(zone).collect())
    }

    async fn members(&self) -> Result<Members, ChannelError> {
        let request = pdpb::GetMembersRequest { header: self.header() };
        members_of(self.call(|mut pd| async move { pd.get_members(request).await }).await?)
    }

    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError> {
        let request = pdpb::GetGcSafePointRequest { header: self.header() };
        let response =
            self.call(|mut pd| async move { pd.get_gc_safe_point(request).await }).await?;
        checked(response.header)?;
        Ok(Timestamp(response.safe_point))
    }

    async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ChannelError> {
        let request =
            pdpb::UpdateGcSafePointRequest { header: self.header(), safe_point: ts.get() };
        let response =
            self.call(|mut pd| async move { pd.update_gc_safe_point(request).await }).await?;
        checked(response.header)?;
        Ok(Timestamp(response.new_safe_point))
    }

    async fn hold_gc_safe_point(
        &self,
        service: Bytes,
        ttl: Duration,
        ts: Timestamp,
    ) -> Result<Timestamp, ChannelError> {
        let request = pdpb::UpdateServiceGcSafePointRequest {
            header: self.header(),
            service_id: service,
            ttl: i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX),
            safe_point: ts.get(),
        };
        let response =
            self.call(|mut pd| async move { pd.update_service_gc_safe_point(request).await });
        let response = response.await?;
        checked(response.header)?;
        Ok(Timestamp(response.min_safe_point))
    }
}
