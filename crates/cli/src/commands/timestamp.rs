//! `timestamp`: converts between timestamps and times.

use cribwork_backup::format_time;
use cribwork_types::Timestamp;
use serde::Serialize;

use crate::args::time::{Time, local_zone};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::print_fields;

#[derive(Serialize)]
struct Converted {
    timestamp: u64,
    time: String,
    /// Null if this machine's zone is unknown.
    local: Option<String>,
    unix_ms: u64,
    logical: u64,
}

impl From<Timestamp> for Converted {
    fn from(ts: Timestamp) -> Self {
        let unix_ms = ts.physical_ms();
        let instant = jiff::Timestamp::from_millisecond(unix_ms as i64).ok();
        let local = instant.zip(local_zone()).map(|(instant, zone)| {
            format!("{:.3}", instant.display_with_offset(zone.to_offset(instant)))
        });
        let logical = ts.get() % Timestamp::LOGICAL_LIMIT;
        Self { timestamp: ts.get(), time: format_time(ts), local, unix_ms, logical }
    }
}

pub(crate) async fn timestamp(context: &Context, time: Option<Time>) -> Result<(), Failure> {
    let print = |ts: Timestamp| print_fields(context.global.output, &Converted::from(ts));
    match time {
        Some(time) => print(time.timestamp()),
        None => {
            within(context, Kind::Read, async {
                print(context.connect().await?.timestamp().await?)
            })
            .await
        }
    }
}
