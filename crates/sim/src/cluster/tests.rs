//! Scripted scenarios on the simulated cluster, without random faults.

mod regions;
mod rollback;

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use cribwork_client::{AdminClient, Client, ClientError, ClientOptions, GrpcConnector};
use cribwork_types::RangeId;
use tokio::time::Instant;

use super::*;
use crate::env::clock::{HostClock, SimRuntime};
use crate::env::network::{CLIENTS, SimNetwork, address};

const NODES: usize = 3;
/// Simulated time after which a scenario has failed.
const LIMIT: Duration = Duration::from_secs(120);
/// Timeout of one call. It is short, so that the client's back-off does not count as failover time.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_PERIOD: Duration = Duration::from_millis(10);
const RESTART_DELAY: Duration = Duration::from_millis(1500);
/// Longest time from the leader's power loss until the next write is acknowledged.
const FAILOVER_MAX: Duration = Duration::from_secs(2);

/// Three nodes with exact clocks.
fn plan() -> Plan {
    Plan {
        nodes: NODES,
        faults: Vec::new(),
        drift: Vec::new(),
        wall_off_ms: Vec::new(),
        log_entries_max: 10_000,
        ..Plan::new(1, LIMIT)
    }
}

async fn retry<T, Fut>(mut call: impl FnMut() -> Fut) -> T
where
    Fut: Future<Output = Result<T, ClientError>>,
{
    loop {
        if let Ok(value) = call().await {
            return value;
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

/// Bootstraps a cluster with one range, and connects to it.
async fn bootstrap(time: SimTime) -> Client {
    let runtime = SimRuntime::new(HostClock::new(time, 0, 0), Random::new(1, 1000));
    let connector = GrpcConnector::new(runtime.clone(), CALL_TIMEOUT, CALL_TIMEOUT);
    let connector = Arc::new(connector.with_dial(Arc::new(SimNetwork::default())));
    let first_node = ClientOptions::new([address(1)]);
    let admin = AdminClient::with_connector(first_node, connector.clone(), runtime.clone());
    retry(async || match admin.init(1).await {
        // An earlier attempt timed out but took effect.
        Err(error) if error.to_string().contains("already") => Ok(()),
        other => other.map(drop),
    })
    .await;

    let mut options = ClientOptions::new((1..=NODES).map(address));
    options.timeout = CALL_TIMEOUT;
    options.attempt_timeout = CALL_TIMEOUT;
    options.connect_timeout = CALL_TIMEOUT;
    retry(|| Client::connect_with(options.clone(), connector.clone(), runtime.clone())).await
}

/// The host that leads the only data range.
fn leader(cluster: &Cluster<'_>) -> Option<usize> {
    cluster.hosts.iter().position(|host| {
        let replicas = host.multi().map(|multi| multi.replicas().to_vec()).unwrap_or_default();
        replicas.iter().any(|it| it.range_id() != RangeId::PLACEMENT && it.leader().is_self)
    })
}

#[test]
fn a_write_survives_the_power_loss_of_its_leader() -> turmoil::Result {
    let mut cluster = Cluster::new(&plan(), LIMIT)?;
    let (written, crashed) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
    cluster.sim.client(CLIENTS[0], {
        let (time, written, crashed) = (cluster.stepped.clone(), written.clone(), crashed.clone());
        async move {
            let client = bootstrap(time).await;
            let raw = client.raw();
            let (key, value) = (Bytes::from("k"), Bytes::from("before"));
            retry(|| raw.put(key.clone(), value.clone())).await;
            assert_eq!(retry(|| raw.get(key.clone())).await.as_ref(), Some(&value));

            written.store(true, Ordering::Relaxed);
            while !crashed.load(Ordering::Relaxed) {
                tokio::time::sleep(TICK).await;
            }

            let crashed_at = Instant::now();
            retry(|| raw.put(Bytes::from("l"), Bytes::from("after"))).await;
            let failover = crashed_at.elapsed();
            assert!(failover < FAILOVER_MAX, "the next write took {failover:?}");
            assert_eq!(retry(|| raw.get(key.clone())).await.as_ref(), Some(&value));
            Ok(())
        }
    });

    while !written.load(Ordering::Relaxed) {
        cluster.step()?;
    }
    let leader = leader(&cluster).ok_or("no host leads the range")?;
    cluster.crash(leader, None);
    cluster.hosts[leader].disk.lose_unsynced()?;
    crashed.store(true, Ordering::Relaxed);

    let restart_at = cluster.now() + RESTART_DELAY;
    while !cluster.step()? {
        if cluster.now() >= restart_at {
            cluster.restart(leader);
        }
    }
    for host in &cluster.hosts {
        assert_eq!(host.fatal(), None, "{}", host.name);
    }
    Ok(())
}
