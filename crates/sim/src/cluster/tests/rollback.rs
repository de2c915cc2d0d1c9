//! All disks are copied, and the copies put back, under a chain of backups, feeds and `Commit`s.

use std::cell::Cell;
use std::rc::Rc;

use cribwork_backup::{
    CreateOptions, Created, FullReason, MemoryStorage, Repository, RestorePoint,
};
use cribwork_client::feed::{Feed, FeedError, FeedOptions, Position};
use cribwork_client::{Dial, OneShot};
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::{Change, CommitRequest};
use cribwork_types::{ClusterId, Timestamp};
use tonic::transport::Endpoint;

use super::*;

/// What happens to the disks while all nodes are down.
#[derive(Clone, Copy)]
enum Disks {
    Copied,
    Kept,
    /// They change places with the copies.
    Swapped,
}

/// The client's side of a scenario.
struct Script {
    client: Client,
    repository: Repository,
    /// An outage that the simulator has yet to begin.
    order: Rc<Cell<Option<(Disks, Duration)>>>,
    random: Random,
}

/// What a consumer has stored.
#[derive(Clone, Copy)]
struct Saved {
    cluster: ClusterId,
    history_id: u64,
    ts: Timestamp,
}

impl Script {
    /// Stops all nodes, and returns once they serve again.
    async fn outage(&mut self, disks: Disks) {
        self.outage_for(disks, Duration::ZERO).await;
    }

    async fn outage_for(&mut self, disks: Disks, least: Duration) {
        self.order.set(Some((disks, least + self.random.millis(0..300))));
        while self.order.get().is_some() {
            tokio::time::sleep(TICK).await;
        }
        retry(async || self.client.snapshot(self.client.timestamp().await?).get("k").await).await;
    }

    async fn put(&self, key: &str) {
        retry(async || self.client.apply(&OneShot::new().put(key, "v")).await).await.unwrap();
    }

    /// Extends the chain, whose newest backup must then equal the cluster.
    async fn back_up(&self) -> Created {
        let options = CreateOptions::default();
        let (_, backup) = Box::pin(self.repository.append(&self.client, &options)).await.unwrap();
        let selection = self.repository.select(RestorePoint::Latest).await.unwrap();
        let compared = Box::pin(self.repository.verify_against(&selection, &self.client)).await;
        assert_eq!(compared, Ok(()), "a backup has a state that the cluster never had");
        backup.created
    }

    /// A feed that has read up to now.
    async fn follow(&self) -> Feed {
        retry(|| self.client.feed(FeedOptions::default())).await
    }

    /// True if the cluster refuses a consumer that resumes at `saved`.
    async fn refuses(&self, saved: Saved) -> bool {
        let options = FeedOptions { after: Some(Position::at(saved.ts)), ..Default::default() };
        // A position in the future is refused in any case.
        while retry(|| self.client.timestamp()).await < saved.ts {
            tokio::time::sleep(POLL_PERIOD).await;
        }
        let resume = async || {
            let Saved { cluster, history_id, .. } = saved;
            refusal(self.client.resume_feed_in_history(cluster, history_id, options.clone()).await)
        };
        retry(resume).await
    }

    /// True if a node refuses a `Commit` that has read at `read_ts` as too old.
    async fn refuses_commit(&self, read_ts: Timestamp) -> bool {
        let endpoint = Endpoint::from_shared(format!("http://{}", address(1))).unwrap();
        let channel = SimNetwork::default().dial(endpoint).await.unwrap();
        let request = CommitRequest {
            read_ts: read_ts.get(),
            id: vec![1; 16].into(),
            changes: vec![Change { key: "paid".into(), action: Some(Action::Add(1)) }],
            ..Default::default()
        };
        let failure = CoordinatorClient::new(channel).commit(request).await.err();
        let code = failure.as_ref().and_then(|status| status.metadata().get("cribwork-code"));
        code.is_some_and(|code| code == "CW-TXN-TOO-OLD")
    }
}

fn saved(feed: &Feed) -> Saved {
    Saved { cluster: feed.cluster_id(), history_id: feed.history_id(), ts: feed.position().ts }
}

/// Whether `result` is the refusal of a position. Any other error remains one.
fn refusal<T>(result: Result<T, ClientError>) -> Result<bool, ClientError> {
    match result {
        Err(error) if FeedError::of(&error) == Some(FeedError::HistoryDestroyed) => Ok(true),
        result => result.map(|_| false),
    }
}

/// Runs `scenario` on a new cluster, once for each of a few seeds.
fn play(scenario: impl AsyncFn(&mut Script) + Copy + 'static) -> turmoil::Result {
    for seed in 1..=3 {
        let mut cluster = Cluster::new(&Plan { seed, ..plan() }, LIMIT)?;
        let order = Rc::new(Cell::new(None));
        cluster.sim.client(CLIENTS[0], {
            let (time, order) = (cluster.stepped.clone(), order.clone());
            async move {
                let clock = HostClock::new(time.clone(), 0, 0);
                let runtime = SimRuntime::new(clock, Random::new(seed, 1001));
                let storage = Arc::new(MemoryStorage::new(runtime.clone()));
                let repository = Repository::new(storage, runtime);
                let client = bootstrap(time).await;
                retry(|| client.feed_status(&[])).await;
                let random = Random::new(seed, 1002);
                scenario(&mut Script { client, repository, order, random }).await;
                Ok(())
            }
        });
        let mut copies = Vec::new();
        while !cluster.step()? {
            let Some((disks, downtime)) = order.get() else { continue };
            stop_all(&mut cluster, disks, &mut copies);
            let restart_at = cluster.now() + downtime;
            while cluster.now() < restart_at {
                cluster.step()?;
            }
            (0..NODES).for_each(|host| cluster.restart(host));
            order.set(None);
        }
        for host in &cluster.hosts {
            assert_eq!(host.fatal(), None, "{}", host.name);
        }
    }
    Ok(())
}

fn stop_all(cluster: &mut Cluster<'_>, disks: Disks, copies: &mut Vec<Store>) {
    (0..NODES).for_each(|host| cluster.crash(host, None));
    if matches!(disks, Disks::Kept) {
        return;
    }
    let current = cluster.hosts.iter().map(|host| host.disk.copy()).collect();
    let earlier = std::mem::replace(copies, current);
    if matches!(disks, Disks::Swapped) {
        cluster.hosts.iter().zip(earlier).for_each(|(host, copy)| host.disk.restore(copy));
    }
}

#[test]
fn chains_and_consumers_go_on_after_a_restart_of_all_nodes() -> turmoil::Result {
    play(async |script: &mut Script| {
        script.back_up().await;
        let before = saved(&script.follow().await);
        for downtime in [0, 10] {
            script.put("before").await;
            script.outage_for(Disks::Kept, Duration::from_secs(downtime)).await;
            assert!(!script.refuses(before).await);
            assert!(!script.refuses(Saved { history_id: 0, ..before }).await);
            assert_eq!(script.back_up().await.full_reason, None);
        }
        assert!(!script.refuses_commit(before.ts).await);
    })
}

#[test]
fn nothing_goes_on_from_a_history_that_was_rolled_back() -> turmoil::Result {
    play(async |script: &mut Script| {
        script.put("kept").await;
        script.back_up().await;
        let kept = saved(&script.follow().await);
        script.outage(Disks::Copied).await;
        script.put("undone").await;
        assert_eq!(script.back_up().await.full_reason, None);
        let mut open = script.follow().await;
        let undone = saved(&open);
        script.outage(Disks::Swapped).await;

        let bare = Saved { history_id: 0, ..undone };
        assert!(script.refuses(bare).await, "a consumer went on with changes that were undone");
        assert!(script.refuses(undone).await && !script.refuses(kept).await);
        let now = retry(|| script.client.timestamp()).await;
        while !retry_next(&mut open).await {
            assert!(open.position().ts < now, "an open feed went on");
        }
        script.put("later").await;
        assert_eq!(script.back_up().await.full_reason, Some(FullReason::HistoryDestroyed));
        assert_eq!(script.back_up().await.full_reason, None);
        // A node checks only a snapshot that is a second old.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(script.refuses_commit(undone.ts).await, "a Commit had read what was undone");
    })
}

/// Waits for an event. Returns true if the feed is refused instead.
async fn retry_next(feed: &mut Feed) -> bool {
    loop {
        if let Ok(is_refused) = refusal(feed.next().await) {
            return is_refused;
        }
    }
}

#[test]
fn a_clone_continues_neither_the_chain_nor_the_consumers_of_its_original() -> turmoil::Result {
    play(async |script: &mut Script| {
        script.back_up().await;
        script.outage(Disks::Copied).await;
        script.put("in the clone").await;
        script.outage(Disks::Swapped).await;
        script.put("in the original").await;
        script.back_up().await;
        let original = saved(&script.follow().await);
        script.outage(Disks::Swapped).await;
        assert!(script.refuses(original).await, "a consumer went on in a clone");
        assert_eq!(script.back_up().await.full_reason, Some(FullReason::HistoryDestroyed));
    })
}
