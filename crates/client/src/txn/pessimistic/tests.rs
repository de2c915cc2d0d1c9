//! Tests of a lock that is requested twice, as by two handles of one transaction.

use super::*;
use crate::testing::{Cluster, bytes};

#[tokio::test(start_paused = true)]
async fn a_second_request_does_not_hide_that_a_lock_was_lost() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    let start_ts = client.begin().await.unwrap().start_ts();
    let options = TransactionOptions::default();
    let locks = Locks::new(client.core().clone(), start_ts, Duration::ZERO, options);
    let key = [bytes("a")];
    assert_eq!(locks.acquire(&key).await, Ok(vec![None]));
    assert_eq!(locks.acquire(&key).await, Ok(vec![None]), "it is still there");
    cluster.data.lock().locks.clear();
    let other = client.begin().await.unwrap();
    other.put("a", "1").unwrap();
    other.commit().await.unwrap();
    let again = locks.acquire(&key).await;
    assert!(matches!(again, Err(ClientError::Aborted { .. })), "{again:?}");
}
