//! The polls of nodes and of the placement leader. None of them wakes a range.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use bytes::Bytes;
use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_proto::cribwork::backups::backups_client::BackupsClient;
use cribwork_proto::cribwork::feed::cursors_client::CursorsClient;
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_proto::cribwork::monitor::{NodeReport, ReportRequest};
use cribwork_proto::cribwork::{admin, backups, feed, inspect};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_server::NodeHandle;
use cribwork_server::health::{NoAnswer, PlacementView};
use cribwork_types::feed::UNSUPPORTED_CODE;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{BoxFuture, Runtime, StoreId};
use futures::FutureExt;
use futures::future::join_all;
use http::request::Parts;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::{Code, Response, Status};

use super::directory::{self, Directory, Selected, Source};
use super::poll::{Poll, Reading, Wait};
use crate::error::ApiError;
use crate::viewer::Viewer;

/// How long one request waits for all of its polls together.
const WAIT_MAX: Duration = Duration::from_millis(450);
/// The same between distant nodes, in round trips.
const WAIT_ROUND_TRIPS: u32 = 5;
/// A little less than the pages' polling intervals, so that a single viewer always gets new data.
const PAGE_LIFETIME: Duration = Duration::from_millis(900);
const LOG_LIFETIME: Duration = Duration::from_millis(150);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Keys of a poll whose values take a few KiB, and of one whose values take up to about 100 KiB.
const SMALL_VALUES_MAX: usize = 256;
const LARGE_VALUES_MAX: usize = 64;
/// Keys of the poll of pages with more than [`SMALL_PAGE_RANGES`] ranges, which take megabytes.
const HUGE_VALUES_MAX: usize = 8;
const SMALL_PAGE_RANGES: usize = 250;
/// Concurrent reads of stored keys. Each has a client with its own connections, and may hold one value of the largest
/// size. Admission control counts neither, because a store's permit ends with its response.
const DATA_READS_MAX: usize = 2;
/// Events in one response.
pub(crate) const EVENTS_MAX: usize = 500;

/// A node to ask. Its store is 0 before it is a member.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) store: u64,
    pub(crate) address: String,
}

impl From<&StoreInfo> for Target {
    fn from(store: &StoreInfo) -> Self {
        Self { store: store.id.get(), address: store.address.clone() }
    }
}

/// One reading for each node.
pub(crate) type Readings<V> = Vec<(Target, Reading<V>)>;
/// A read that has started. Several of them run concurrently, even if they are awaited in turn.
type Pending<V> = BoxFuture<Reading<V>>;
/// The filter, store, key, offset and limit of a page of ranges.
type PageKey = (i32, Option<u64>, Option<Bytes>, u64, usize);
type Report = Result<NodeReport, NoAnswer>;

/// The lifetime of a value whose cost grows with the number of ranges: about 5 s for 10,000.
fn lifetime_for(ranges: u64) -> Duration {
    PAGE_LIFETIME + Duration::from_micros(400 * ranges.min(30_000))
}

/// The leader counts all ranges for each page, but sends only the page.
fn page_lifetime(page: &Option<Selected>) -> Duration {
    lifetime_for(page.as_ref().map_or(0, |it| it.counts.all / 16 + it.ranges.len() as u64))
}

fn report_lifetime(report: &Report) -> Duration {
    let row = report.as_ref().ok().and_then(|it| it.node.as_ref());
    lifetime_for(row.map_or(0, |it| it.replicas / 2))
}

/// The polls that one node runs. A poll of all nodes has the store first in its key.
struct Polls {
    runtime: Arc<dyn Runtime>,
    reports: Poll<u64, Report>,
    summaries: Poll<u64, inspect::SummaryResponse>,
    replicas: Poll<(u64, u64), inspect::ReplicaResponse>,
    series: Poll<(u64, bool, String), inspect::SeriesResponse>,
    events: Poll<(u64, u64, String), inspect::EventsResponse>,
    transactions: Poll<(u64, bool), inspect::TransactionsResponse>,
    loads: Poll<u64, inspect::LoadResponse>,
    heat: Poll<bool, inspect::HeatMapResponse>,
    placement: Poll<(), PlacementView>,
    small_pages: Poll<PageKey, Option<Selected>>,
    large_pages: Poll<PageKey, Option<Selected>>,
    directory: Poll<Source, Directory>,
    ranges: Poll<u64, admin::GetRangeResponse>,
    explanations: Poll<(bool, u64), admin::ExplainResponse>,
    settings: Poll<(), admin::ConfigResponse>,
    cursors: Poll<(), feed::ListResponse>,
    backups: Poll<(), Option<Vec<backups::Chain>>>,
    data_reads: Arc<Semaphore>,
}

impl Polls {
    fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self {
            runtime,
            reports: Poll::new(SMALL_VALUES_MAX, report_lifetime),
            summaries: Poll::new(SMALL_VALUES_MAX, |_| PAGE_LIFETIME),
            replicas: Poll::new(SMALL_VALUES_MAX, |_| LOG_LIFETIME),
            series: Poll::new(LARGE_VALUES_MAX, |it: &inspect::SeriesResponse| {
                Duration::from_millis(it.step_ms / 2).max(PAGE_LIFETIME)
            }),
            events: Poll::new(2 * LARGE_VALUES_MAX, |_| PAGE_LIFETIME),
            transactions: Poll::new(SMALL_VALUES_MAX, |_| PAGE_LIFETIME),
            loads: Poll::new(LARGE_VALUES_MAX, |_| PAGE_LIFETIME),
            heat: Poll::new(2, |_| 4 * PAGE_LIFETIME),
            placement: Poll::new(1, |it: &PlacementView| lifetime_for(it.status.ranges / 2)),
            small_pages: Poll::new(LARGE_VALUES_MAX, page_lifetime),
            large_pages: Poll::new(HUGE_VALUES_MAX, page_lifetime),
            directory: Poll::new(2, |it: &Directory| lifetime_for(it.ranges.len() as u64)),
            ranges: Poll::new(SMALL_VALUES_MAX, |_| PAGE_LIFETIME),
            explanations: Poll::new(LARGE_VALUES_MAX, |_| 4 * PAGE_LIFETIME),
            settings: Poll::new(1, |_| PAGE_LIFETIME),
            cursors: Poll::new(1, |_| PAGE_LIFETIME),
            backups: Poll::new(1, |_| PAGE_LIFETIME),
            data_reads: Arc::new(Semaphore::new(DATA_READS_MAX)),
        })
    }
}

/// The polls of each node of this process, by address. Only the demo has several.
#[derive(Default)]
pub(crate) struct Sources(Mutex<HashMap<String, Arc<Polls>>>);

impl Sources {
    fn of(&self, node: &NodeHandle) -> Arc<Polls> {
        let new = || Polls::new(node.runtime().clone());
        let mut all = self.0.lock();
        let polls = all.entry(node.address().to_owned()).or_insert_with(new);
        // A node that has restarted has another clock, and its fetches have ended with its runtime.
        if !Arc::ptr_eq(&polls.runtime, node.runtime()) {
            *polls = new();
        }
        polls.clone()
    }
}

/// One request's access to the polls. Handlers take it as an argument.
#[derive(Clone)]
pub(crate) struct Cluster {
    node: NodeHandle,
    polls: Arc<Polls>,
    wait: Wait,
}

impl FromRequestParts<Arc<Sources>> for Cluster {
    type Rejection = ApiError;

    async fn from_request_parts(
        parts: &mut Parts,
        sources: &Arc<Sources>,
    ) -> Result<Self, ApiError> {
        let node = Viewer::from_request_parts(parts, sources).await?.node().clone();
        let round_trip = node.round_trip();
        let deadline = node.runtime().now() + WAIT_MAX.max(WAIT_ROUND_TRIPS * round_trip);
        Ok(Self { polls: sources.of(&node), wait: Wait { deadline, round_trip }, node })
    }
}

impl Cluster {
    /// The same cluster, whose reads wait at most `limit` from now, beyond a round trip.
    pub(crate) fn within(&self, limit: Duration) -> Self {
        let deadline =
            self.wait.deadline.min(self.polls.runtime.now() + limit + self.wait.round_trip);
        Self { wait: Wait { deadline, ..self.wait }, ..self.clone() }
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.polls.runtime.wall_ms()
    }

    pub(super) fn data_reads(&self) -> Arc<Semaphore> {
        self.polls.data_reads.clone()
    }

    /// Makes the next reads show a change that has just been made.
    pub(crate) fn refresh(&self) {
        self.polls.placement.clear();
        self.polls.ranges.clear();
        self.polls.explanations.clear();
        self.polls.settings.clear();
    }

    /// The node that serves the request.
    pub(crate) fn own(&self) -> Target {
        let store = self.node.identity().map_or(0, |(_, store)| store.get());
        Target { store, address: self.node.address().to_owned() }
    }

    /// This node and all others that are not decommissioned, by store.
    pub(crate) fn targets(&self) -> Vec<Target> {
        let (own, mut others) = (self.own(), self.node.addresses().all());
        others.retain(|it| it.id.get() != own.store && !it.is_decommissioned());
        let mut targets: Vec<_> = others.iter().map(Target::from).chain([own]).collect();
        targets.sort_by_key(|it| it.store);
        targets
    }

    pub(crate) fn target(&self, store: u64) -> Result<Target, ApiError> {
        self.targets().into_iter().find(|it| it.store == store).ok_or_else(|| {
            ApiError::not_found(
                format!("store {store} not found"),
                "`cribwork nodes` lists the stores",
            )
        })
    }

    /// Reads from all `targets` concurrently.
    pub(crate) fn each<V: Send + Sync + 'static>(
        &self,
        targets: Vec<Target>,
        read: impl Fn(&Self, &Target) -> Pending<V>,
    ) -> BoxFuture<Readings<V>> {
        let started: Vec<_> = targets.iter().map(|it| read(self, it)).collect();
        let all = join_all(started);
        Box::pin(
            all.map(move |readings| targets.into_iter().zip(readings).collect::<Readings<V>>()),
        )
    }

    fn read<K: Ord + Clone, V: Send + Sync + 'static>(
        &self,
        poll: &Poll<K, V>,
        key: K,
        fetch: impl Future<Output = Result<V, ServerError>> + Send + 'static,
    ) -> Pending<V> {
        poll.read(self.polls.runtime.clone(), self.wait, key, Box::pin(fetch))
    }

    /// Prepares a call to a node's `Inspect` service.
    fn inspect<V, F>(
        &self,
        target: &Target,
        call: impl FnOnce(InspectClient<Addressed>) -> F + Send + 'static,
    ) -> BoxFuture<Result<V, ServerError>>
    where
        V: Send + 'static,
        F: Future<Output = Result<Response<V>, Status>> + Send + 'static,
    {
        let (node, address, store) = (self.node.clone(), target.address.clone(), target.store);
        Box::pin(async move {
            let peers = node.peers()?;
            let client = peers
                .inspect(&address, Addressee::store(node.identity()?.0, StoreId(store)))
                .await?;
            let result = call(client).await.map(Response::into_inner).map_err(ServerError::from);
            if result.as_ref().is_err_and(|error| error.grpc_code() == Code::Unavailable) {
                peers.forget(&address);
            }
            result
        })
    }

    /// A node's report about itself, with its settings.
    pub(crate) fn report(&self, target: &Target) -> Pending<Report> {
        let (node, address) = (self.node.clone(), target.address.clone());
        self.read(&self.polls.reports, target.store, async move {
            // Behind a port mapping, a node may be unable to reach its own address.
            if address == node.address() {
                let mut monitor = MonitorClient::new(node.channel());
                return Ok(Ok(monitor
                    .report(ReportRequest { with_settings: true, ..Default::default() })
                    .await?
                    .into_inner()));
            }
            let prober = node.prober()?;
            match prober.settings(&address, REPORT_TIMEOUT).await {
                Err(NoAnswer::TimedOut) => Err(ServerError::Timeout { what: "the request" }),
                answer => Ok(answer),
            }
        })
    }

    pub(crate) fn summary(&self, target: &Target) -> Pending<inspect::SummaryResponse> {
        let call = self
            .inspect(target, |mut it| async move { it.summary(inspect::SummaryRequest {}).await });
        self.read(&self.polls.summaries, target.store, call)
    }

    pub(crate) fn replica(&self, target: &Target, range: u64) -> Pending<inspect::ReplicaResponse> {
        let request = inspect::ReplicaRequest { range };
        let call = self.inspect(target, move |mut it| async move { it.replica(request).await });
        self.read(&self.polls.replicas, (target.store, range), call)
    }

    pub(crate) fn series(
        &self,
        target: &Target,
        day: bool,
        namespace: &str,
    ) -> Pending<inspect::SeriesResponse> {
        let request = inspect::SeriesRequest { day, since_ms: 0, namespace: namespace.to_owned() };
        let call = self.inspect(target, move |mut it| async move { it.series(request).await });
        self.read(&self.polls.series, (target.store, day, namespace.to_owned()), call)
    }

    pub(crate) fn events(
        &self,
        target: &Target,
        range: u64,
        kind: &str,
    ) -> Pending<inspect::EventsResponse> {
        let request =
            inspect::EventsRequest { range, kind: kind.to_owned(), limit: EVENTS_MAX as u32 };
        let call = self.inspect(target, move |mut it| async move { it.events(request).await });
        self.read(&self.polls.events, (target.store, range, kind.to_owned()), call)
    }

    pub(crate) fn transactions(
        &self,
        target: &Target,
        with_open: bool,
    ) -> Pending<inspect::TransactionsResponse> {
        let request = inspect::TransactionsRequest { with_open };
        let call =
            self.inspect(target, move |mut it| async move { it.transactions(request).await });
        self.read(&self.polls.transactions, (target.store, with_open), call)
    }

    /// A node's busiest senders, ranges and keys. The caller must hide the keys that its viewer may not read.
    pub(crate) fn load(&self, target: &Target) -> Pending<inspect::LoadResponse> {
        let call =
            self.inspect(target, |mut it| async move { it.load(inspect::LoadRequest {}).await });
        self.read(&self.polls.loads, target.store, call)
    }

    /// The placement leader, if this node knows a live one.
    pub(crate) async fn placement_leader(&self) -> Option<Target> {
        let report = self.report(&self.own()).await.last?;
        let leader = (*report).as_ref().ok()?.placement_leader;
        self.target(leader).ok().filter(|_| leader != 0)
    }

    /// The busiest ranges, and with `history` the whole heat map.
    pub(crate) fn heat(
        &self,
        leader: Option<&Target>,
        history: bool,
    ) -> Pending<inspect::HeatMapResponse> {
        let request = inspect::HeatMapRequest { since_ms: if history { 0 } else { u64::MAX } };
        let call = leader
            .map(|at| self.inspect(at, move |mut it| async move { it.heat_map(request).await }));
        self.read(&self.polls.heat, history, async move {
            let no_leader = || ServerError::NotPlacementLeader { leader: None };
            let map = call.ok_or_else(no_leader)?.await?;
            if map.is_leader { Ok(map) } else { Err(no_leader()) }
        })
    }

    pub(crate) fn placement(&self) -> Pending<PlacementView> {
        let mut client = AdminClient::new(self.node.channel());
        self.read(&self.polls.placement, (), async move {
            let status = client.status(admin::StatusRequest {}).await?.into_inner();
            let nodes = client.nodes(admin::NodesRequest {}).await?.into_inner().nodes;
            Ok(PlacementView { status, nodes })
        })
    }

    /// One page of ranges from the placement leader; `None` if its build cannot select one.
    pub(crate) fn page(
        &self,
        query: &admin::RangeQuery,
        limit: usize,
    ) -> Pending<Option<Selected>> {
        let Polls { small_pages, large_pages, .. } = &*self.polls;
        let poll = if limit <= SMALL_PAGE_RANGES { small_pages } else { large_pages };
        let key = (query.filter, query.store, query.key.clone(), query.offset, limit);
        self.read(poll, key, directory::select(self.node.clone(), query.clone(), limit))
    }

    pub(crate) fn directory(&self, source: Source) -> Pending<Directory> {
        let (poll, node) = (&self.polls.directory, self.node.clone());
        match source {
            Source::Placement => self.read(poll, source, directory::of_placement(node)),
            Source::Nodes => self.read(poll, source, directory::of_nodes(node)),
        }
    }

    pub(crate) fn range(&self, id: u64) -> Pending<admin::GetRangeResponse> {
        let mut client = AdminClient::new(self.node.channel());
        self.read(&self.polls.ranges, id, async move {
            Ok(client.get_range(admin::GetRangeRequest { id }).await?.into_inner())
        })
    }

    pub(crate) fn explanation(&self, subject: Subject) -> Pending<admin::ExplainResponse> {
        let key = match subject {
            Subject::Range(id) => (true, id),
            Subject::Store(id) => (false, id),
        };
        let mut client = AdminClient::new(self.node.channel());
        self.read(&self.polls.explanations, key, async move {
            Ok(client.explain(admin::ExplainRequest { subject: Some(subject) }).await?.into_inner())
        })
    }

    pub(crate) fn settings(&self) -> Pending<admin::ConfigResponse> {
        let mut client = AdminClient::new(self.node.channel());
        self.read(&self.polls.settings, (), async move {
            Ok(client.config(admin::ConfigRequest::default()).await?.into_inner())
        })
    }

    /// The backups of all users; `None` until all nodes can record them. The caller must filter them as it does cursors.
    pub(crate) fn backups(&self) -> Pending<Option<Vec<backups::Chain>>> {
        let mut client = BackupsClient::new(self.node.channel());
        self.read(&self.polls.backups, (), async move {
            match client.list(backups::ListRequest {}).await.map_err(ServerError::from) {
                Err(ServerError::Remote { code, .. }) if code == UNSUPPORTED_CODE => Ok(None),
                Err(error) if error.grpc_code() == Code::Unimplemented => Ok(None),
                listed => Ok(Some(listed?.into_inner().chains)),
            }
        })
    }

    /// The cursors of all users. The caller must leave out those that its viewer may not see.
    pub(crate) fn cursors(&self) -> Pending<feed::ListResponse> {
        let mut client =
            CursorsClient::new(self.node.channel()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        self.read(&self.polls.cursors, (), async move {
            Ok(client.list(feed::ListRequest {}).await?.into_inner())
        })
    }
}
