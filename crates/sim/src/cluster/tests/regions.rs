//! Six nodes in three regions follow placement rules through the loss of a region.

use cribwork_client::OneShot;
use cribwork_types::{KeyRange, key};

use super::*;

const ZONES: [&str; 6] = ["us/a", "ap/a", "us/b", "eu/a", "eu/b", "ap/b"];
/// The indexes of the hosts in `eu`. None is an endpoint of the client, whose timeout allows for only one connection.
const LOST: [usize; 2] = [3, 4];
const KEY: &str = "catalogue/1";
const RULES: [(&str, &str); 2] = [
    ("rule.default", "voters=eu:2,us:2,ap:1 leaders=eu,us"),
    ("rule.catalogue", "prefix=catalogue/ voters=us:2,eu:1 non_voters=ap/b:1 leaders=eu,us"),
];
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until `lacking` finds nothing.
async fn until(lacking: impl AsyncFn() -> Result<Option<String>, ClientError>) {
    let began = Instant::now();
    while let Some(why) = lacking().await.unwrap_or_else(|error| Some(error.to_string())) {
        assert!(began.elapsed() < PATIENCE, "{why}");
        tokio::time::sleep(CALL_TIMEOUT).await;
    }
}

async fn until_met(admin: &AdminClient) {
    until(async || {
        let mut all = admin.config("", None).await?.into_iter();
        let unmet = all.find(|it| it.key.starts_with("rule.") && !it.meaning.starts_with("Met"));
        Ok(unmet.map(|it| format!("{}: {}", it.key, it.meaning)))
    })
    .await;
}

/// Splits the range of [`KEY`], which has a non-voter, and waits until it is merged again.
async fn split_and_merge(client: &Client) {
    let admin = client.admin();
    let count = async || admin.ranges().await.map(|ranges| ranges.len());
    let before = retry(count).await;
    retry(|| client.split([KEY])).await;
    until(async || Ok((count().await? == before).then(|| "no split".to_owned()))).await;
    retry(|| admin.config("merge_after", Some("1s"))).await;
    until(async || {
        let bound = Bytes::from(key::encode(KEY.as_bytes()));
        let is_merged = admin.range_of(bound.clone()).await?.is_some_and(|it| it.start != bound);
        Ok((!is_merged).then(|| "no merge".to_owned()))
    })
    .await;
}

async fn drive(client: Client, is_lost: &AtomicBool) {
    let admin = client.admin();
    for (key, rule) in RULES {
        retry(|| admin.config(key, Some(rule))).await;
    }
    let write = OneShot::new().put(KEY, "kept");
    retry(|| client.apply(&write)).await.unwrap();
    until_met(&admin).await;
    split_and_merge(&client).await;
    until_met(&admin).await;

    is_lost.store(true, Ordering::Relaxed);
    until(async || {
        let mut leaders = vec![admin.status().await?.placement_leader];
        leaders.extend(admin.ranges().await?.iter().map(|range| range.leader_store));
        Ok(leaders.iter().any(|it| ![1, 3].contains(it)).then(|| format!("leaders: {leaders:?}")))
    })
    .await;
    retry(|| client.set_zone("ap/b")).await;
    retry(|| client.ranges(KeyRange::all(), 0)).await;
    for _ in 0..20 {
        let read = async || client.stale_snapshot(Duration::from_secs(1)).await?.get(KEY).await;
        assert_eq!(retry(read).await, Some("kept".into()));
    }
    is_lost.store(false, Ordering::Relaxed);
    until_met(&admin).await;
}

#[test]
fn a_non_voter_without_a_leader_leaves_its_node_ready() -> turmoil::Result {
    let mut cluster = Cluster::new(&Plan { nodes: ZONES.len(), ..plan() }, 2 * LIMIT)?;
    cluster.hosts.iter().zip(ZONES).for_each(|(host, zone)| *host.zone.lock() = zone);
    let time = cluster.stepped.clone();
    cluster.sim.client(CLIENTS[0], async move {
        let admin = bootstrap(time).await.admin();
        let rule = "prefix=catalogue/ voters=eu:2,us/a:1 non_voters=ap/b:1 leaders=eu";
        retry(|| admin.config("rule.catalogue", Some(rule))).await;
        until_met(&admin).await;
        Ok(())
    });
    while !cluster.step()? {}
    LOST.into_iter().for_each(|host| cluster.crash(host, None));
    let elected_by = cluster.sim.elapsed() + Duration::from_secs(10);
    while cluster.sim.elapsed() < elected_by {
        cluster.step()?;
    }
    assert!(!cluster.hosts[0].is_ready(), "the last voter has a leader");
    assert!(cluster.hosts[5].is_ready());
    Ok(())
}

#[test]
fn rules_are_met_again_after_the_loss_of_a_region() -> turmoil::Result {
    let mut cluster = Cluster::new(&Plan { nodes: ZONES.len(), ..plan() }, 2 * LIMIT)?;
    cluster.hosts.iter().zip(ZONES).for_each(|(host, zone)| *host.zone.lock() = zone);
    let is_lost = Arc::<AtomicBool>::default();
    cluster.sim.client(CLIENTS[0], {
        let (time, is_lost) = (cluster.stepped.clone(), is_lost.clone());
        async move {
            Box::pin(drive(bootstrap(time).await, &is_lost)).await;
            Ok(())
        }
    });
    let mut was_lost = false;
    while !cluster.step()? {
        let is_lost = is_lost.load(Ordering::Relaxed);
        match (std::mem::replace(&mut was_lost, is_lost), is_lost) {
            (false, true) => LOST.into_iter().for_each(|host| cluster.crash(host, None)),
            (true, false) => LOST.into_iter().for_each(|host| cluster.restart(host)),
            _ => {}
        }
    }
    let served = cluster.hosts[5].counters().into_iter().find(|it| it.0.contains("follower_reads"));
    assert!(served.as_ref().is_some_and(|it| it.1 >= 19), "the non-voter served {served:?}");
    assert!(cluster.hosts.iter().all(|host| host.fatal().is_none()));
    Ok(())
}
