//! `txn append`: adds an entry to a log.

use serde::Serialize;

use super::{input, one_shot};
use crate::args::{Append, Format, Put};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields};

#[derive(Serialize)]
struct Appended {
    acknowledged: bool,
    commit_ts: u64,
    repeated: bool,
    /// Null if the earlier run with this receipt is older than `gc_life_time`.
    number: Option<u64>,
}

pub(super) async fn append(context: &Context, args: Append) -> Result<(), Failure> {
    let entry = Put { key: args.log, value: args.value, file: args.file, hex: args.hex };
    let value = input::value(&entry)?;
    let mut append =
        one_shot::with_receipt(args.receipt, args.receipt_ttl).append(&entry.key, value);
    if let Some(ttl) = args.ttl {
        append = append.expires_in(ttl);
    }
    let applied = within(context, Kind::Write, one_shot::run(context, &append, &[])).await?;
    let appended = Appended {
        acknowledged: true,
        commit_ts: applied.commit_ts.get(),
        repeated: applied.repeated,
        number: applied.numbers.first().copied(),
    };
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &appended);
    }
    if applied.repeated {
        note(&context.global, &format!("an earlier run appended it, at {}", applied.commit_ts));
    }
    appended.number.map_or(Ok(()), |number| line(number.to_string().as_bytes()))
}
