//! One-shot transactions and ordinary ones on the same keys.

use std::time::Duration;

use cribwork_client::{
    Client, ClientError, ClientOptions, Isolation, Mode, OneShot, TransactionOptions,
};
use cribwork_tests::{Cluster, Load, http_get, wait_until_async};

const LIMIT: Duration = Duration::from_secs(120);

/// A client of a cluster in which `a` and `z` are 10, and lie in different ranges.
async fn set_up(cluster: &Cluster) -> Client {
    let options = ClientOptions::new(cluster.endpoints());
    let options = ClientOptions { timeout: LIMIT, lock_ttl: LIMIT, ..options };
    let client = Client::connect_with_options(options).await.unwrap();
    client.split(["m"]).await.unwrap();
    client.apply(&OneShot::new().put("a", "10").put("z", "10")).await.unwrap().unwrap();
    client.wait_for_cleanup().await;
    client
}

fn lock_waits(http: &str) -> Result<u64, String> {
    let (_, text) = http_get(http, "/metrics")?;
    let count = text.lines().find_map(|line| line.strip_prefix("cribwork_kv_lock_waits_total "));
    Ok(count.map_or(0, |count| count.parse().unwrap()))
}

#[test]
fn a_one_shot_waits_for_a_lock_and_sees_what_its_holder_wrote() {
    let mut cluster = Cluster::with_ranges(1, 1);
    let http = cluster.node(0).flags().http.clone();
    Load::new().block_on(async {
        let client = set_up(&cluster).await;
        let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
        let holder = client.begin_with(options).await.unwrap();
        holder.get_for_update("z").await.unwrap();
        holder.put("z", "100").unwrap();
        let before = wait_until_async("metrics", LIMIT, async || lock_waits(&http)).await;
        let release = async {
            let waits = async || match lock_waits(&http)? > before {
                true => Ok(()),
                false => Err("no request has waited".to_owned()),
            };
            wait_until_async("the one-shot transaction waits", LIMIT, waits).await;
            holder.commit().await.unwrap()
        };
        // Its condition holds only after the holder's commit.
        let transfer = OneShot::new().expect_at_least("z", 50).add("z", -50).add("a", 50);
        let (applied, released) = tokio::join!(client.apply(&transfer), release);
        let applied = applied.unwrap().unwrap();
        assert_eq!((applied.integer("a"), applied.integer("z")), (Some(60), Some(50)));
        assert!(applied.commit_ts > released);
    });
}

#[test]
fn an_ordinary_transaction_conflicts_with_a_one_shot_that_it_has_not_seen() {
    let cluster = Cluster::with_ranges(1, 1);
    Load::new().block_on(async {
        let client = set_up(&cluster).await;
        // The first would lose the add. With the second, each transaction would have read what the other overwrites.
        for (isolation, written) in [(Isolation::Snapshot, "a"), (Isolation::Serializable, "b")] {
            let options = TransactionOptions { isolation, ..Default::default() };
            let ordinary = client.begin_with(options).await.unwrap();
            ordinary.put(written, ordinary.get("a").await.unwrap().unwrap()).unwrap();
            let one_shot = OneShot::new().expect_absent("b").add("a", 1).add("z", -1);
            client.apply(&one_shot).await.unwrap().unwrap();
            client.wait_for_cleanup().await;
            let committed = ordinary.commit().await;
            assert!(matches!(committed, Err(ClientError::Conflict(_))), "{committed:?}");
        }
        let read = client.apply(&OneShot::new().get("a").get("b").get("z")).await.unwrap().unwrap();
        assert_eq!(["a", "b", "z"].map(|key| read.integer(key)), [Some(12), None, Some(8)]);
    });
}
