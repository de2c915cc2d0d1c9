//! Admin calls fail over between endpoints.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_proto::addressee::WRONG_CLUSTER;
use cribwork_proto::cribwork::admin;
use cribwork_types::{ClusterId, RangeId, Runtime, StoreId};

use crate::channel::endpoints::{Survey, in_turn};
use crate::routing::nodes::{Connect, Failover};
use crate::routing::preferred::Preferred;
use crate::routing::request::Effect;
use crate::testing::{Cluster, TestRuntime};
use crate::{
    AdminChannel, AdminClient, ChannelError, Client, ClientError, ClientOptions, Connector,
    PdChannel, Probed, StoreChannel,
};

/// The endpoint `down` refuses connections, `mute` loses responses, `hung` never responds, `stuck` accepts a request
/// for the status and never responds, and the others work.
struct Nodes;

struct Node(String);

#[async_trait]
impl Connector for Nodes {
    async fn connect_store(&self, _: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        Err(ChannelError::refused("not here"))
    }

    async fn connect_pd(&self, _: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Err(ChannelError::refused("not here"))
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        match endpoint {
            "down" => Err(ChannelError::Unsent("connection refused".into())),
            "hung" => std::future::pending().await,
            endpoint => Ok(Arc::new(Node(endpoint.into()))),
        }
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        match endpoint {
            "down" => Probed::Unreachable("connection refused".into()),
            "hung" => std::future::pending().await,
            "other" => Probed::Member(ClusterId(2)),
            "late" | "slow other" => {
                tokio::time::sleep(Duration::from_millis(500)).await;
                Probed::Member(ClusterId(if endpoint == "late" { 1 } else { 2 }))
            }
            _ => Probed::Member(ClusterId(1)),
        }
    }
}

impl Node {
    fn respond<T>(&self, response: T) -> Result<T, ChannelError> {
        match self.0.as_str() {
            "mute" => Err(ChannelError::Unknown("the connection broke".into())),
            _ => Ok(response),
        }
    }
}

#[async_trait]
impl AdminChannel for Node {
    async fn init(&self, _: admin::InitRequest) -> Result<admin::InitResponse, ChannelError> {
        self.respond(())?;
        Err(ChannelError::Refused {
            code: "CW-SERVER-INITIALISED".into(),
            message: "already initialised".into(),
            hint: String::new(),
            retryable: false,
        })
    }

    async fn status(&self) -> Result<admin::StatusResponse, ChannelError> {
        if self.0 == "stuck" {
            std::future::pending::<()>().await;
        }
        self.respond(admin::StatusResponse { nodes_up: 3, ..Default::default() })
    }

    async fn nodes(&self) -> Result<admin::NodesResponse, ChannelError> {
        self.respond(Default::default())
    }

    async fn ranges(
        &self,
        request: admin::RangesRequest,
    ) -> Result<admin::RangesResponse, ChannelError> {
        // Pages of two out of five ranges, whose bounds are single bytes.
        let first = request.start_key.first().copied().unwrap_or(0);
        let range = |start: u8| admin::RangeInfo {
            id: u64::from(start) + 1,
            start: if start == 0 { Bytes::new() } else { vec![start].into() },
            end: if start == 4 { Bytes::new() } else { vec![start + 1].into() },
            ..Default::default()
        };
        let ranges = (first..5).take(2).map(range).collect();
        self.respond(admin::RangesResponse { ranges, counts: None })
    }

    async fn range(&self, _: RangeId) -> Result<admin::GetRangeResponse, ChannelError> {
        self.respond(Default::default())
    }

    async fn split(&self, _: admin::SplitRequest) -> Result<admin::SplitResponse, ChannelError> {
        self.respond(Default::default())
    }

    async fn transfer_leader(&self, _: RangeId, _: StoreId) -> Result<(), ChannelError> {
        self.respond(())
    }

    async fn move_replica(
        &self,
        _: admin::MoveReplicaRequest,
    ) -> Result<admin::Progress, ChannelError> {
        self.respond(Default::default())
    }

    async fn merge(&self, _: admin::MergeRequest) -> Result<admin::Progress, ChannelError> {
        self.respond(Default::default())
    }

    async fn scatter(&self, _: admin::ScatterRequest) -> Result<admin::Progress, ChannelError> {
        self.respond(Default::default())
    }

    async fn verify_range(&self, _: RangeId) -> Result<admin::VerifyRangeResponse, ChannelError> {
        self.respond(Default::default())
    }

    async fn drain(&self, _: admin::DrainRequest) -> Result<admin::Progress, ChannelError> {
        self.respond(Default::default())
    }

    async fn decommission(
        &self,
        _: admin::DecommissionRequest,
    ) -> Result<admin::Progress, ChannelError> {
        self.respond(Default::default())
    }

    async fn explain(
        &self,
        _: admin::ExplainRequest,
    ) -> Result<admin::ExplainResponse, ChannelError> {
        self.respond(Default::default())
    }

    async fn config(&self, _: admin::ConfigRequest) -> Result<admin::ConfigResponse, ChannelError> {
        self.respond(Default::default())
    }
}

fn client(endpoints: &[&str]) -> AdminClient {
    let options = ClientOptions::new(endpoints.iter().copied());
    AdminClient::with_connector(options, Arc::new(Nodes), TestRuntime::new())
}

#[tokio::test(start_paused = true)]
async fn reads_go_on_to_the_next_endpoint() {
    let status = client(&["down", "mute", "stuck", "up"]).status().await.unwrap();
    assert_eq!(status.nodes_up, 3);
    assert!(matches!(client(&["down"]).status().await, Err(ClientError::Timeout { .. })));
}

#[tokio::test(start_paused = true)]
async fn changes_are_not_retried_after_a_lost_response() {
    let outcome = client(&["down", "mute", "up"]).split("k").await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })));
    client(&["mute", "up"]).transfer_leader(RangeId(1), StoreId(2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_starts_at_the_endpoint_that_served_the_last_one() {
    let admin = client(&["mute", "up"]);
    admin.status().await.unwrap();
    // At `mute`, its outcome would be unknown.
    admin.split("k").await.unwrap();
}

/// [`Nodes`], with a placement driver.
struct Placed(Arc<dyn PdChannel>);

#[async_trait]
impl Connector for Placed {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        Nodes.connect_store(address).await
    }

    async fn connect_pd(&self, _: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Ok(self.0.clone())
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        Nodes.connect_admin(endpoint).await
    }
}

/// A client whose first endpoint is stuck, and the failover that its feeds, cursors and namespaces would use.
async fn stuck_client() -> (Client, Failover<String>) {
    let (cluster, options) = (Cluster::new(&[]), ClientOptions::new(["stuck", "up"]));
    let connector = Arc::new(Placed(cluster.client().await.core().pd.clone()));
    let client = Client::connect_with(options, connector, cluster.runtime.clone()).await.unwrap();
    let connect: Connect<String> = |_, address| Box::pin(async { Ok(address) });
    let nodes = Failover::with(client.core().clone(), Duration::from_secs(1), connect, |_| 0);
    (client, nodes)
}

async fn status_through(nodes: &mut Failover<String>) {
    let status = |address, ()| async { Node(address).status().await };
    nodes.call("status", Effect::Read, (), status).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stuck_node_delays_only_the_first_call_of_any_kind() {
    for admin_is_first in [true, false] {
        let (client, mut nodes) = stuck_client().await;
        let mut others = nodes.clone();
        match admin_is_first {
            true => drop(client.admin().status().await.unwrap()),
            false => status_through(&mut nodes).await,
        }
        let begun = client.now();
        client.admin().status().await.unwrap();
        status_through(&mut nodes).await;
        status_through(&mut others).await;
        assert_eq!(client.now(), begun, "admin is first: {admin_is_first}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_preferred_endpoint_comes_first_although_it_has_missed_the_survey() {
    let preferred = Preferred::default();
    let admin = client(&["stuck", "late"]).preferring(preferred.clone());
    admin.nodes().await.unwrap();
    preferred.on_served(None, "late", &[]);
    admin.nodes().await.unwrap();
    assert_eq!(
        preferred.get().as_deref(),
        Some("late"),
        "a local answer has brought calls back to a stuck node"
    );
}

/// The failover of a client whose only endpoint is no longer among the stores, which are "1", "2" and "3".
async fn with_former_endpoint() -> Failover<String> {
    let client = Cluster::new(&[]).client_with(ClientOptions::new(["former"])).await;
    let connect: Connect<String> = |_, address| Box::pin(async { Ok(address) });
    Failover::with(client.core().clone(), Duration::from_secs(1), connect, |_| 0)
}

#[tokio::test(start_paused = true)]
async fn another_cluster_at_a_former_endpoint_ends_no_call() {
    let mut nodes = with_former_endpoint().await;
    let ask = |address: String, ()| async move {
        let refusal = ChannelError::Refused {
            code: WRONG_CLUSTER.to_owned(),
            message: "this is another cluster".to_owned(),
            hint: String::new(),
            retryable: false,
        };
        if address == "former" { Err(refusal) } else { Ok(address) }
    };
    let served = nodes.call("status", Effect::Read, (), ask).await;
    assert_eq!(served.as_deref(), Ok("1"), "a stranger at an old address ended a call");
    assert_eq!(nodes.core.preferred.get().as_deref(), Some("1"), "later calls start there");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_reaches_no_node_names_those_that_it_has_tried() {
    let fail = |_, ()| async { Err::<(), _>(ChannelError::Unsent("refused".to_owned())) };
    let error = with_former_endpoint().await.call("status", Effect::Read, (), fail).await;
    let said = "no known node of the cluster responds (tried former, 1, 2, 3)";
    assert!(error.as_ref().unwrap_err().to_string().contains(said), "{error:?}");
}

#[test]
fn a_member_is_tried_after_each_endpoint() {
    let list = |text: &str| text.split(' ').map(String::from).collect::<Vec<_>>();
    assert_eq!(in_turn(&list("a b a c"), list("x b y")), list("a x b y c"));
    assert_eq!(in_turn(&list("a"), list("x y")), list("a x y"));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_keeps_its_code() {
    let error = client(&["up"]).init(4).await.unwrap_err();
    let ClientError::Refused { server_code, message, .. } = error else { panic!("{error}") };
    assert_eq!((&*server_code, &*message), ("CW-SERVER-INITIALISED", "already initialised"));
}

#[tokio::test(start_paused = true)]
async fn pages_are_put_together() {
    let ranges = client(&["up"]).ranges().await.unwrap();
    let ids: Vec<_> = ranges.iter().map(|range| range.id).collect();
    assert_eq!(ids, [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn endpoints_of_two_clusters_are_refused() {
    for endpoints in [["up", "down", "other"], ["mute", "down", "slow other"]] {
        let error = client(&endpoints).status().await.unwrap_err();
        let ClientError::Refused { server_code, .. } = error else { panic!("{error}") };
        assert_eq!(server_code, "CW-CLIENT-MIXED-CLUSTERS");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_endpoint_delays_only_the_first_call_and_briefly() {
    let (admin, begun) = (client(&["hung", "up"]), tokio::time::Instant::now());
    for _ in 0..3 {
        admin.status().await.unwrap();
    }
    assert!(begun.elapsed() < Duration::from_millis(300), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_deadline_bounds_all_calls_together() {
    let (runtime, options) = (TestRuntime::new(), ClientOptions::new(["hung", "down"]));
    let deadline = runtime.now() + Duration::from_millis(2500);
    let admin = AdminClient::with_connector(options, Arc::new(Nodes), runtime.clone());
    let admin = admin.with_deadline(Some(deadline));
    for _ in 0..3 {
        assert!(matches!(admin.status().await, Err(ClientError::Timeout { .. })));
    }
    assert!(runtime.now() <= deadline + Duration::from_millis(1), "{:?}", runtime.now());
}

#[tokio::test(start_paused = true)]
async fn a_hung_endpoint_takes_a_quarter_of_a_short_limit() {
    let (runtime, endpoints) = (TestRuntime::new(), ["hung", "up"].map(String::from));
    let (begun, limit) = (runtime.now(), Duration::from_millis(200));
    let survey = Survey::take(&*runtime, &Nodes, &endpoints, limit).await.unwrap();
    assert!(survey.is_member("up"));
    assert!(runtime.now() - begun < limit / 3, "{:?}", runtime.now() - begun);
}

/// At first only `old` runs. After the recovery it hangs, and `new` runs with another cluster id.
struct Recovery(AtomicBool);

impl Recovery {
    fn acts_as(&self, endpoint: &str) -> &'static str {
        match (endpoint, self.0.load(Ordering::Relaxed)) {
            ("old", false) => "up",
            ("old", true) => "hung",
            (_, false) => "down",
            (_, true) => "other",
        }
    }
}

#[async_trait]
impl Connector for Recovery {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        Nodes.connect_store(address).await
    }

    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Nodes.connect_pd(endpoints).await
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        Nodes.connect_admin(self.acts_as(endpoint)).await
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        Nodes.probe(self.acts_as(endpoint)).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovered_cluster_is_accepted_when_the_old_one_is_gone() {
    let (nodes, runtime) = (Arc::new(Recovery(AtomicBool::new(false))), TestRuntime::new());
    let options = ClientOptions::new(["old", "new"]);
    let admin = AdminClient::with_connector(options, nodes.clone(), runtime.clone());
    admin.status().await.unwrap();
    nodes.0.store(true, Ordering::Relaxed);
    admin.status().await.unwrap();
    let begun = runtime.now();
    admin.status().await.unwrap();
    assert_eq!(runtime.now(), begun, "the new member is asked first");
}
