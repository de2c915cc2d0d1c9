//! Feeds a hub with the leader's changes, for as long as it has subscribers.

use std::sync::Arc;
use std::time::Duration;

use cribwork_namespace::Failure;
use cribwork_proto::etcd::cribwork::relay::TailRequest;
use cribwork_types::namespace::Name;
use cribwork_types::{RuntimeExt, StoreId};
use parking_lot::Mutex;

use crate::errors::no_leader;
use crate::head::Heads;
use crate::hub::Hub;

/// Without news from a leader for this long, the streams that require one end.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// A stream that is silent for this long is opened again. The leader sends several heartbeats in this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Interval of the checks for subscribers, for silence, and for this store's own leadership.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// The pause before the leader is looked up again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

struct Tail {
    heads: Arc<Heads>,
    name: Name,
    hub: Arc<Hub>,
    heard_at: Mutex<Duration>,
}

pub(super) async fn follow(heads: Arc<Heads>, name: Name, hub: Arc<Hub>) {
    let heard_at = Mutex::new(heads.context.parts.runtime.now());
    let tail = Tail { heads, name, hub, heard_at };
    tokio::select! {
        biased;
        () = tail.follow_leaders() => {}
        () = tail.until_unused() => {}
    }
}

impl Tail {
    fn heard(&self) {
        *self.heard_at.lock() = self.heads.context.parts.runtime.now();
    }

    async fn until_unused(&self) {
        let runtime = &self.heads.context.parts.runtime;
        loop {
            runtime.sleep(CHECK_PERIOD).await;
            if self.hub.try_unfollow() {
                return;
            }
            let now = runtime.now() >= *self.heard_at.lock() + LEADERLESS_AFTER;
            self.hub.is_leaderless.send_if_modified(|was| std::mem::replace(was, now) != now);
        }
    }

    async fn follow_leaders(&self) {
        let (context, key) = (&self.heads.context, self.name.start());
        let router = &context.log.router;
        for attempt in 0_u32.. {
            match router.leaders.find(key, attempt).await {
                // The sequencer feeds the hub.
                Ok(store) if store == context.parts.store => {
                    while context.confirm(&self.name).await.is_ok() {
                        self.heard();
                        context.parts.runtime.sleep(CHECK_PERIOD).await;
                    }
                }
                Ok(store) => tokio::select! {
                    biased;
                    _ = self.follow_store(store) => {}
                    () = router.replaced(store, key) => {}
                },
                Err(_) => {}
            }
            router.leaders.forget(key);
            context.parts.runtime.sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow_store(&self, store: StoreId) -> Result<(), Failure> {
        let (router, parts) = (&self.heads.context.log.router, &self.heads.context.parts);
        let silent = |_| {
            parts.addresses.get(store).iter().for_each(|it| parts.peers.forget(&it.address));
            no_leader("the leader is silent")
        };
        let (cluster_id, namespace) = (parts.cluster.get(), self.name.to_string());
        let request = TailRequest { cluster_id, namespace, after: self.hub.last() };
        let mut client = router.client(store).await?;
        let opened = parts.runtime.timeout(SILENCE_MAX, client.tail(request)).await;
        let mut pages = opened.map_err(silent)?.map_err(no_leader)?.into_inner();
        while let Some(page) = parts
            .runtime
            .timeout(SILENCE_MAX, pages.message())
            .await
            .map_err(silent)?
            .map_err(no_leader)?
        {
            self.heard();
            self.hub.observe(page.until, page.term);
            self.hub.accounts.observe(page.accounts_version);
            self.hub.append(page.after, page.until, page.changes);
        }
        Ok(())
    }
}
