//! The client and the tools behind a link of 10 Mbit/s.

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_client::Client;
use cribwork_client::feed::{FeedEvent, FeedOptions};
use cribwork_testkit::TestRuntime;
use cribwork_types::Runtime;
use cribwork_types::feed::Position;
use cribwork_types::limits::VALUE_BYTES_MAX;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};

use super::interruptions::{create, restore};
use super::*;

/// The time of one byte at 10 Mbit/s.
const BYTE_NS: u64 = 800;
/// What each connection queues before the link, as the buffers of a socket do.
const QUEUE_BYTES: usize = 4 << 20;
const PACKET_BYTES: usize = 16 << 10;

/// A link that all connections of one client share. It has no limit at first.
pub(super) struct Link {
    runtime: Arc<TestRuntime>,
    byte_ns: AtomicU64,
    /// When each direction has sent all that it has accepted.
    free_at: Mutex<[Duration; 2]>,
    carried: AtomicU64,
}

impl Link {
    /// Returns both ends of a new connection.
    pub(super) fn connect(self: &Arc<Self>) -> (DuplexStream, DuplexStream) {
        let [(near, left), (right, far)] = [(); 2].map(|()| tokio::io::duplex(QUEUE_BYTES));
        let (from_near, to_near) = tokio::io::split(left);
        let (from_far, to_far) = tokio::io::split(right);
        self.runtime.spawn(Box::pin(self.clone().carry(0, from_near, to_far)));
        self.runtime.spawn(Box::pin(self.clone().carry(1, from_far, to_near)));
        (near, far)
    }

    async fn carry(
        self: Arc<Self>,
        direction: usize,
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) {
        let mut packet = vec![0; PACKET_BYTES];
        while let Ok(length @ 1..) = from.read(&mut packet).await {
            self.carried.fetch_add(length as u64, Ordering::Relaxed);
            let delay = self.reserve(direction, length as u64);
            if !delay.is_zero() {
                self.runtime.sleep(delay).await;
            }
            if to.write_all(&packet[..length]).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    }

    /// Returns how long it takes until `bytes` more have passed.
    fn reserve(&self, direction: usize, bytes: u64) -> Duration {
        let (now, mut free_at) = (self.runtime.now(), self.free_at.lock());
        let cost = Duration::from_nanos(bytes * self.byte_ns.load(Ordering::Relaxed));
        free_at[direction] = free_at[direction].max(now) + cost;
        free_at[direction] - now
    }

    /// Runs `work` at 10 Mbit/s, and checks that the link carries little more than `payload` bytes.
    async fn limit<T>(&self, what: &str, payload: usize, work: impl Future<Output = T>) -> T {
        self.byte_ns.store(BYTE_NS, Ordering::Relaxed);
        self.carried.store(0, Ordering::Relaxed);
        let outcome = Box::pin(work).await;
        let carried = self.carried.load(Ordering::Relaxed) as usize;
        assert!((payload..payload * 13 / 10).contains(&carried), "{what}: {carried} of {payload}");
        outcome
    }
}

async fn start() -> (Arc<Link>, Client, cribwork_server::RunningNode) {
    let (byte_ns, free_at, carried) = Default::default();
    let link = Arc::new(Link { runtime: TestRuntime::new(), byte_ns, free_at, carried });
    let (node, client) = node::start_behind(Some(link.clone())).await;
    (link, client, node)
}

#[tokio::test(start_paused = true)]
async fn the_largest_value_crosses_a_slow_link_once_in_each_direction() {
    let (link, client, _node) = start().await;
    let (raw, value) = (client.raw(), Bytes::from(vec![7; VALUE_BYTES_MAX]));
    link.limit("raw put", value.len(), raw.put("k", value.clone())).await.unwrap();
    let read = link.limit("raw get", value.len(), raw.get("k")).await.unwrap();
    assert!(read.as_ref() == Some(&value));

    let transaction = client.begin().await.unwrap();
    transaction.put("k", value.clone()).unwrap();
    link.limit("commit", value.len(), transaction.commit()).await.unwrap();
}

/// The one page of this backup takes longer than the client's timeout.
#[tokio::test(start_paused = true)]
async fn a_backup_a_restore_and_a_feed_send_their_rows_once() {
    const ROWS: usize = 140;
    const VALUE_BYTES: usize = 100_000;
    let ((link, client, _node), payload) = (start().await, ROWS * VALUE_BYTES);
    let after = Some(Position::at(client.timestamp().await.unwrap()));
    for row in 0..ROWS {
        let transaction = client.begin().await.unwrap();
        transaction.put(format!("k{row:03}"), vec![7_u8; VALUE_BYTES]).unwrap();
        transaction.commit().await.unwrap();
    }
    let runtime = TestRuntime::new();
    let repository = Repository::new(Arc::new(MemoryStorage::new(runtime.clone())), runtime);
    link.limit("backup", payload, create(&repository, &client)).await.unwrap();

    let follow = async {
        let mut feed = client.feed(FeedOptions { after, ..Default::default() }).await.unwrap();
        let mut changes = 0;
        while changes < ROWS {
            changes += usize::from(matches!(feed.next().await.unwrap(), FeedEvent::Change(_)));
        }
    };
    link.limit("feed", payload, follow).await;

    let (link, target, _target_node) = start().await;
    // A restore reads the rows back to compare them.
    let restored = link.limit("restore", payload * 2, restore(&repository, &target));
    assert_eq!(restored.await.unwrap().txn_digest.rows, ROWS as u64);
}
