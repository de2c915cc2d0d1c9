//! More load than the stores can serve.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::CommandPri;
use cribwork_types::{Runtime, StoreId};
use futures::future::join_all;
use futures::join;

use crate::bulk::{BulkError, BulkRow, BulkWriter};
use crate::routing::budget::RETRY_TOKENS_MAX;
use crate::routing::window::WINDOW_REQUESTS_MAX;
use crate::testing::{Cluster, Fault, bytes};
use crate::{Client, ClientError, OneShot};

const SECOND: Duration = Duration::from_secs(1);

async fn connected(bounds: &[&str]) -> (Arc<Cluster>, Client) {
    let cluster = Cluster::new(bounds);
    let client = cluster.client().await;
    client.raw().get("a").await.unwrap();
    (cluster, client)
}

/// Makes the stores refuse everything for `time`.
async fn busy_for(cluster: &Cluster, time: Duration) {
    cluster.is_busy.store(true, Ordering::Relaxed);
    cluster.runtime.sleep(time).await;
    cluster.is_busy.store(false, Ordering::Relaxed);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_large_puts_keeps_its_goodput_and_every_outcome_is_known() {
    let (cluster, client) = connected(&[]).await;
    // The store serves 1,000 puts a second, so in arrival order each would take 4 s.
    cluster.put_ms.store(1, Ordering::Relaxed);
    let value = Bytes::from(vec![0; 16 << 10]);
    let caller = || async {
        let mut served = 0_usize;
        while cluster.runtime.now() < 6 * SECOND {
            match client.within(Some(2 * SECOND)).raw().put("a", value.clone()).await {
                Ok(()) => served += 1,
                Err(error) => assert!(matches!(error, ClientError::Timeout { .. }), "{error}"),
            }
        }
        served
    };
    let served: usize = join_all((0..4096).map(|_| caller())).await.into_iter().sum();
    assert!(served >= 5900, "{served}");
    assert_eq!(cluster.sent("RawPut"), served, "the store worked for a caller that had left");
}

#[tokio::test(start_paused = true)]
async fn a_one_shot_that_times_out_adds_no_commands_to_an_overloaded_key() {
    let (cluster, client) = connected(&[]).await;
    let (client, add) = (client.within(Some(2 * SECOND)), OneShot::new().add("a", 1));
    let refuse_and_hang = async {
        busy_for(&cluster, SECOND / 2).await;
        (0..9).for_each(|_| cluster.fail_next("Prewrite", Fault::Hang));
    };
    let ((), outcome) = join!(refuse_and_hang, client.apply(&add));
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    assert_eq!(cluster.sent("CheckTxnStatus") + cluster.sent("CheckSecondaryLocks"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_window_holds_back_a_prewrite_but_not_a_rollback() {
    let (cluster, client) = connected(&["m"]).await;
    (0..WINDOW_REQUESTS_MAX).for_each(|_| cluster.fail_next("RawPut", Fault::Hang));
    let raw = client.raw();
    let flood = join_all((0..WINDOW_REQUESTS_MAX).map(|_| raw.put("a", "1")));
    let commit = |keys: &'static [&'static str]| {
        let client = client.within(Some(SECOND));
        async move {
            let transaction = client.begin().await.unwrap();
            keys.iter().for_each(|key| transaction.put(*key, "1").unwrap());
            let outcome = transaction.commit().await;
            assert!(matches!(outcome, Err(ClientError::Timeout { .. })), "{outcome:?}");
            client.wait_for_cleanup().await;
        }
    };
    let commits = async {
        assert!(cluster.until(|| cluster.sent("RawPut") == WINDOW_REQUESTS_MAX).await);
        commit(&["a"]).await;
        assert_eq!((cluster.sent("Prewrite"), cluster.sent("BatchRollback")), (0, 0));
        // The other store locks its key, so the transaction is rolled back in both.
        commit(&["a", "z"]).await;
        assert_eq!((cluster.sent("Prewrite"), cluster.sent("BatchRollback")), (1, 2));
        assert!(cluster.runtime.now() < 2 * SECOND, "the rollback waited for room");
    };
    join!(flood, commits);
}

#[tokio::test(start_paused = true)]
async fn writes_that_wait_for_a_failed_store_go_to_the_next_leader() {
    let (cluster, client) = connected(&[]).await;
    cluster.silent.lock().push(1);
    cluster.lead(1, 2);
    let raw = client.raw();
    let outcomes = join_all((0..WINDOW_REQUESTS_MAX + 10).map(|_| raw.put("a", "1"))).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_does_not_fail_a_store_that_works_through_a_backlog() {
    let (cluster, client) = connected(&[]).await;
    cluster.put_ms.store(1, Ordering::Relaxed);
    cluster.fail_next("RawDelete", Fault::Hang);
    let raw = client.raw();
    let lost = async {
        assert!(matches!(raw.delete("a").await, Err(ClientError::Unknown { .. })));
        assert!(!client.core().stores.is_suspect(StoreId(1), cluster.runtime.now()));
    };
    let ((), outcomes) = join!(lost, join_all((0..5000).map(|_| raw.put("a", "1"))));
    assert!(outcomes.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn retries_wait_for_the_budget_and_succeed_once_the_store_recovers() {
    const CALLERS: u64 = 2000;
    let (cluster, client) = connected(&[]).await;
    let raw = client.raw();
    let refusals = async {
        busy_for(&cluster, 5 * SECOND).await;
        cluster.sent("RawPut") as u64
    };
    let (refused, outcomes) = join!(refusals, join_all((0..CALLERS).map(|_| raw.put("a", "1"))));
    assert!((CALLERS..=CALLERS + RETRY_TOKENS_MAX + 500).contains(&refused), "{refused}");
    assert!(outcomes.iter().all(Result::is_ok));
    assert!(cluster.runtime.now() < 7 * SECOND, "{:?}", cluster.runtime.now());
}

#[tokio::test(start_paused = true)]
async fn only_new_work_has_a_deadline_and_a_low_priority() {
    let (cluster, client) = connected(&["m"]).await;
    let last = |name: &str| {
        let context = cluster.contexts.lock()[name].clone();
        (context.max_execution_duration_ms, context.priority())
    };
    assert_eq!(last("RawGet"), (3000, CommandPri::Normal));
    client.within(Some(SECOND)).with_low_priority().raw().get("a").await.unwrap();
    assert_eq!(last("RawGet"), (1000, CommandPri::Low));
    client.within(Some(SECOND)).raw().put("b", "1").await.unwrap();
    assert_eq!(last("RawPut"), (750, CommandPri::Normal));

    // So many keys need two phases.
    let row =
        |key: String| BulkRow { key: key.into(), value: Some(bytes("1")), ..Default::default() };
    let rows: Vec<_> =
        (0..300).map(|number| row(format!("{}{number}", ["a", "z"][number % 2]))).collect();
    // The secondaries' commit is not sent, so the last one is the primary's.
    cluster.fail_next("Commit", Fault::Skip);
    cluster.fail_next("Commit", Fault::Unsent);
    BulkWriter::new(&client, false).write(&rows).await.unwrap();
    assert_eq!(
        (last("Prewrite"), last("Commit")),
        ((2500, CommandPri::Low), (0, CommandPri::Normal))
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_job_repeats_a_refused_batch_but_keeps_its_timeouts() {
    let (cluster, client) = connected(&[]).await;
    let timeout = client.core().options.timeout;
    let rows = [BulkRow { key: bytes("b"), value: Some(bytes("1")), ..Default::default() }];
    let job = client.with_low_priority().raw();
    let writer = BulkWriter::new(&client, true);
    let hurried = BulkWriter::new(&client, true).within(timeout);
    let ((), read, written, late) = join!(
        busy_for(&cluster, 2 * timeout),
        job.get("a"),
        writer.write(&rows),
        hurried.write(&rows)
    );
    assert!(matches!(read, Err(ClientError::Timeout { .. })), "{read:?}");
    assert!(written.is_ok(), "{written:?}");
    assert!(matches!(late, Err(BulkError::Failed(ClientError::Timeout { .. }))), "{late:?}");
}
