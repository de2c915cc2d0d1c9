//! Stale reads from the nearest replica, and how their latency compares with that of other calls.
//!
//! Usage: `latency HOST:PORT,... REGION/ZONE`. It overwrites the keys under `example/latency/`, and prints one line for
//! each call: its kind, and how many milliseconds it took.

use std::error::Error;
use std::time::Duration;

use cribwork_client::{Client, ClientError, Database, OneShot};

const KEY: &str = "example/latency/key";
const AGE: Duration = Duration::from_secs(3);
/// How long each kind of call is repeated. It is longer than [`AGE`], so the stale reads see the first writes.
const PERIOD: Duration = Duration::from_secs(4);

async fn measure<T>(
    client: &Client,
    kind: &str,
    call: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let end = client.now() + PERIOD;
    loop {
        let began = client.now();
        let result = call().await?;
        println!("{kind} {:.2}", (client.now() - began).as_secs_f64() * 1000.0);
        if client.now() >= end {
            return Ok(result);
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (Some(endpoints), Some(zone)) = (std::env::args().nth(1), std::env::args().nth(2)) else {
        return Err("usage: latency HOST:PORT,... REGION/ZONE".into());
    };
    let db = Database::connect(endpoints.split(',')).await?;
    let client = db.client();
    client.set_zone(&zone).await?;

    let write = OneShot::new().put(KEY, "hello");
    assert!(measure(client, "write", async || db.apply(&write).await).await?.is_ok());

    let current = async || db.read().await?.get(KEY).await;
    assert_eq!(measure(client, "read", current).await?, Some("hello".into()));

    let stale = async || db.read_stale(AGE).await?.get(KEY).await;
    assert_eq!(measure(client, "stale_read", stale).await?, Some("hello".into()));
    db.close().await;
    Ok(())
}
