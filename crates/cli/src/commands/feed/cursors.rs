//! `feed cursors` and `feed delete-cursor`.

use std::time::Duration;

use comfy_table::Table;
use cribwork_backup::{describe_spans, format_time};
use cribwork_client::feed::CursorInfo;
use cribwork_console::shapes::cursor_state;
use cribwork_types::feed::NO_CURSOR_CODE;
use serde::Serialize;

use crate::args::{Consent, Format};
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::shapes::Acknowledged;
use crate::output::{hex, print, print_fields, table};

#[derive(Serialize)]
struct Cursor {
    name: String,
    state: &'static str,
    /// All changes up to this timestamp have been consumed.
    checkpoint: u64,
    time: String,
    lag_ms: u64,
    max_lag_ms: u64,
    generation: u64,
    spans: Vec<Span>,
    /// The spans, for the table.
    #[serde(skip)]
    keys: String,
}

/// An empty end means unbounded.
#[derive(Serialize)]
struct Span {
    start_hex: String,
    end_hex: String,
}

impl From<CursorInfo> for Cursor {
    fn from(info: CursorInfo) -> Self {
        let checkpoint = info.position.complete_ts();
        let spans = info.spans.iter();
        Self {
            state: cursor_state(&info),
            checkpoint: checkpoint.get(),
            time: format_time(checkpoint),
            lag_ms: info.lag.as_millis() as u64,
            max_lag_ms: info.max_lag.as_millis() as u64,
            generation: info.generation,
            spans: spans
                .map(|it| Span { start_hex: hex(&it.start), end_hex: hex(&it.end) })
                .collect(),
            keys: describe_spans(&info.spans),
            name: info.name,
        }
    }
}

pub(super) async fn list(context: &Context) -> Result<(), Failure> {
    let cursors = context.connect().await?.cursors().await?;
    let cursors: Vec<Cursor> = cursors.into_iter().map(Cursor::from).collect();
    print(context.global.output, &cursors, |cursors| cursors_table(cursors))
}

fn cursors_table(cursors: &[Cursor]) -> Table {
    let duration = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
    let mut rows = table(["CURSOR", "STATE", "CHECKPOINT", "LAG", "MAX LAG", "KEYS"]);
    for it in cursors {
        rows.add_row(vec![
            it.name.clone(),
            it.state.to_owned(),
            it.checkpoint.to_string(),
            duration(it.lag_ms),
            duration(it.max_lag_ms),
            it.keys.clone(),
        ]);
    }
    rows
}

/// What is lost with the cursor `name`, if one is given.
pub(super) async fn plan(
    context: &Context,
    consent: Consent,
    name: Option<&str>,
) -> Result<Plan, Failure> {
    let mut plan = Plan::in_cluster(&context.global);
    match name {
        Some(name) if consent.reviews() => {
            let cursors = context.connect().await?.cursors().await?;
            if let Some(found) = cursors.into_iter().find(|it| it.name == name) {
                let time = format_time(found.position.complete_ts());
                let keys = describe_spans(&found.spans);
                let what = format!("cursor {name} ({keys}), which keeps the changes since {time}");
                plan.delete(what, None);
            }
        }
        Some(name) => plan.delete(format!("the position of cursor {name}"), None),
        None => {}
    }
    Ok(plan)
}

pub(super) async fn delete(context: &Context, name: &str) -> Result<(), Failure> {
    let client = context.connect().await?;
    let existed = client.delete_cursor(name).await?;
    cribwork_backup::release_holds(&client, &context.runtime, name).await;
    if !existed {
        let message = format!("cursor {name} does not exist");
        return Err(Failure::new(NO_CURSOR_CODE, message, "`cribwork feed cursors` lists them"));
    }
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Acknowledged { acknowledged: true }),
        Format::Table => Ok(()),
    }
}
