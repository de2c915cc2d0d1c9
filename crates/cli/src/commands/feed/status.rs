//! `feed status`.

use std::time::Duration;

use cribwork_client::feed::FeedStatus;
use cribwork_types::tuple_text::Readable;
use cribwork_types::{KeyRange, Timestamp};
use serde::Serialize;

use crate::args::Format;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{escaped, hex, line, print_fields};

#[derive(Serialize)]
struct Status {
    verdict: String,
    now: u64,
    resolved: u64,
    lag_ms: u64,
    blocker: Option<Blocker>,
    unavailable: bool,
    unavailable_ranges: Vec<u64>,
    destroyed_at: Option<u64>,
}

#[derive(Serialize)]
struct Blocker {
    range: u64,
    /// Null if it is not UTF-8.
    key: Option<String>,
    key_hex: String,
    start_ts: u64,
    age_ms: u64,
    primary_hex: String,
    pushable: bool,
}

pub(super) async fn status(context: &Context, spans: &[KeyRange]) -> Result<(), Failure> {
    let found = context.connect().await?.feed_status(spans).await?;
    let sentences = describe(&found);
    if context.global.output == Format::Table {
        return sentences.iter().try_for_each(|sentence| line(escaped(sentence).as_bytes()));
    }
    let blocker = found.blocker.as_ref().map(|blocker| Blocker {
        range: blocker.range.get(),
        key: std::str::from_utf8(&blocker.key).ok().map(str::to_owned),
        key_hex: hex(&blocker.key),
        start_ts: blocker.start_ts.get(),
        age_ms: age_ms(&found, blocker.start_ts),
        primary_hex: hex(&blocker.primary),
        pushable: blocker.pushable,
    });
    let status = Status {
        verdict: sentences.join("; "),
        now: found.now.get(),
        resolved: found.resolved.get(),
        lag_ms: age_ms(&found, found.resolved),
        blocker,
        unavailable: found.unavailable,
        unavailable_ranges: found.unavailable_ranges.iter().map(|range| range.get()).collect(),
        destroyed_at: Some(found.destroyed_at.get()).filter(|ts| *ts > 0),
    };
    print_fields(Format::Json, &status)
}

fn age_ms(status: &FeedStatus, ts: Timestamp) -> u64 {
    status.now.physical_ms().saturating_sub(ts.physical_ms())
}

/// One sentence for each finding.
fn describe(status: &FeedStatus) -> Vec<String> {
    let age = |ts| humantime::format_duration(Duration::from_millis(age_ms(status, ts)));
    let mut sentences = Vec::new();
    if status.unavailable {
        let ids: Vec<_> = status.unavailable_ranges.iter().map(ToString::to_string).collect();
        let ranges = match ids.is_empty() {
            true => "some ranges".to_owned(),
            false => format!("ranges {}", ids.join(", ")),
        };
        sentences.push(format!("no leader responds for {ranges}, so the feed cannot advance"));
        sentences.push("run `cribwork health` to find the cause".to_owned());
    }
    if let Some(blocker) = &status.blocker {
        let start_ts = blocker.start_ts;
        let range = blocker.range;
        let key = Readable(&blocker.key);
        sentences.push(format!(
            "transaction {start_ts}, open for {}, has locked key {key} in range {range} and holds \
             the feed at {}, {} behind",
            age(start_ts),
            status.resolved,
            age(status.resolved),
        ));
        sentences.push(match blocker.pushable {
            true => "a running feed pushes its commit timestamp forward and continues".to_owned(),
            false => "the feed waits until the transaction ends or its lock expires".to_owned(),
        });
    }
    if sentences.is_empty() {
        sentences
            .push(format!("nothing holds the feed back: it can advance to {}", status.resolved));
    }
    if status.destroyed_at > Timestamp::ZERO {
        let at = status.destroyed_at;
        sentences.push(format!("history was destroyed at {at}: a feed cannot start before that"));
    }
    sentences
}
