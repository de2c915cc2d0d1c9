//! The raw API: single keys, batches, scans, TTLs and compare-and-swap, without transactions.
//!
//! Usage: `raw [HOST:PORT,...]`. It overwrites and deletes the raw keys under `example/raw/`.

use std::error::Error;
use std::time::Duration;

use cribwork_client::{Database, KeyRange};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let db = Database::connect(endpoints.split(',')).await?;
    let raw = db.raw();

    let all = KeyRange::prefix("example/raw/");
    raw.delete_range(&all).await?;

    raw.put("example/raw/greeting", "hello").await?;
    assert_eq!(raw.get("example/raw/greeting").await?, Some("hello".into()));
    raw.delete("example/raw/greeting").await?;
    assert_eq!(raw.get("example/raw/greeting").await?, None);

    // A scan returns rows in key order.
    raw.batch_put([("example/raw/user/2", "Grace"), ("example/raw/user/1", "Ada")]).await?;
    let users = raw.scan("example/raw/user/1"..="example/raw/user/9").into_vec().await?;
    for (key, value) in &users {
        println!("{} = {}", key.escape_ascii(), value.escape_ascii());
    }
    assert_eq!(users.iter().map(|(_, name)| name).collect::<Vec<_>>(), ["Ada", "Grace"]);

    raw.put_with_ttl("example/raw/session", "token", Duration::from_secs(3600)).await?;
    let ttl = raw.get_ttl("example/raw/session").await?.ok_or("the session is missing")?;
    assert!(!ttl.is_zero(), "zero means that the key never expires");

    // Expecting `None` creates the key only if it is absent, so only the first claim succeeds.
    let first = raw.compare_and_swap("example/raw/owner", None, "Ada").await?;
    let second = raw.compare_and_swap("example/raw/owner", None, "Grace").await?;
    assert!(first.swapped && !second.swapped);
    assert_eq!(second.previous, Some("Ada".into()));

    raw.delete_range(&all).await?;
    assert_eq!(raw.scan(&all).try_next().await?, None);
    println!("raw: ok");
    Ok(())
}
