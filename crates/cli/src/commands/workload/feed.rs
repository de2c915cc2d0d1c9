//! `workload feed`: measures the time from the answer to a commit until a feed delivers its changes.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::feed::{Feed, FeedEvent, FeedOptions};
use cribwork_client::{Client, ClientError};
use cribwork_types::RuntimeExt;
use serde::Serialize;

use crate::args::FeedLatency;
use crate::commands::data::span::with_prefix;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print_fields, warn};

/// The first commits wake the ranges and open connections, and are not measured.
const WARM_UP_COMMITS: u32 = 10;
/// The writer pauses for a random time up to this, so that its commits are not in step with the feed's rounds.
const PAUSE_MAX_MICROS: u64 = 10_000;

#[derive(Serialize)]
struct Report {
    workload: &'static str,
    commits: u32,
    ranges: u8,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

pub(super) async fn latency(
    context: &Context,
    client: &Client,
    FeedLatency { commits, ranges }: FeedLatency,
) -> Result<(), Failure> {
    let keys: Vec<Bytes> = (0..ranges).map(|at| format!("wfeed/{at:02}").into()).collect();
    let spans = vec![with_prefix("wfeed/".into())];
    let mut feed = client.feed(FeedOptions { spans, ..Default::default() }).await?;
    match client.split(keys.clone()).await {
        Ok(_) => {}
        Err(error) if error.is_denied() => {
            let text = "splitting needs the right operate; the load runs on the existing ranges";
            warn(&context.global, text);
        }
        Err(error) => return Err(error.into()),
    }
    let mut latencies = Vec::new();
    for number in 0..WARM_UP_COMMITS + commits {
        let pause = Duration::from_micros(context.runtime.random_u64() % PAUSE_MAX_MICROS);
        context.runtime.sleep(pause).await;
        let latency = commit_and_wait(context, client, &mut feed, &keys).await?;
        latencies.extend((number >= WARM_UP_COMMITS).then_some(latency));
    }
    latencies.sort_unstable();
    let ms = |percent: usize| {
        latencies[(latencies.len() * percent).div_ceil(100) - 1].as_micros() as f64 / 1000.0
    };
    let (p50_ms, p99_ms, max_ms) = (ms(50), ms(99), ms(100));
    let report = Report { workload: "feed", commits, ranges, p50_ms, p99_ms, max_ms };
    print_fields(context.global.output, &report)
}

/// Commits one transaction, and returns how long its last change took to arrive after that.
async fn commit_and_wait(
    context: &Context,
    client: &Client,
    feed: &mut Feed,
    keys: &[Bytes],
) -> Result<Duration, ClientError> {
    let transaction = client.begin().await?;
    let start_ts = transaction.start_ts();
    keys.iter().try_for_each(|key| transaction.put(key.clone(), start_ts.to_string()))?;
    transaction.commit().await?;
    let answered = context.runtime.now();
    let arrival = async {
        loop {
            match feed.next().await? {
                FeedEvent::Change(it) if it.start_ts == start_ts && it.last => return Ok(()),
                _ => {}
            }
        }
    };
    context.runtime.timeout(context.global.timeout(), arrival).await.unwrap_or_else(|_| {
        let why = format!("transaction {start_ts} has committed, but its changes have not arrived");
        Err(ClientError::Timeout { what: "feed", why })
    })?;
    Ok(context.runtime.now() - answered)
}
