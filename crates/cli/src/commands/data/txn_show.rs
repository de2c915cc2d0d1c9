//! `txn show`: the status of a transaction, derived from its locks and its commit and rollback records.

use cribwork_client::{Client, ClientError};
use cribwork_console::shapes::{TxnReport, TxnScan, seconds};
use cribwork_types::{KeyRange, Timestamp, tuple_text};
use indicatif::{ProgressBar, ProgressStyle};

use crate::args::{Format, Show};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{line, print_fields, render, table};

fn text(report: &TxnReport<u64>) -> String {
    let TxnReport { start_ts, verdict, locked, committed, rolled_back, .. } = report;
    let mut parts = vec![
        format!("transaction {start_ts}, started {} ago", seconds(report.age_ms)),
        verdict.clone(),
        format!("keys: {locked} locked, {committed} committed, {rolled_back} rolled back"),
    ];
    let name = |key: &Option<String>, hex: &str| {
        let spelled = hex::decode(hex).ok().and_then(|key| tuple_text::spelled(&key));
        spelled.or_else(|| key.clone()).unwrap_or_else(|| format!("0x{hex}"))
    };
    if !report.locks.is_empty() {
        let mut rows =
            table(["LOCKED KEY", "RANGE", "KIND", "TTL LEFT", "MIN COMMIT TS", "PRIMARY"]);
        for lock in &report.locks {
            let primary = match (lock.primary_hex == lock.key_hex, lock.async_commit) {
                (true, true) => format!("this (secondaries: {})", lock.secondaries_hex.len()),
                (true, false) => "this".to_owned(),
                (false, _) => name(&None, &lock.primary_hex),
            };
            rows.add_row(vec![
                name(&lock.key, &lock.key_hex),
                lock.range.to_string(),
                lock.kind.to_owned(),
                seconds(lock.ttl_left_ms),
                lock.min_commit_ts.to_string(),
                primary,
            ]);
        }
        parts.push(render(&rows));
    }
    if !report.records.is_empty() {
        let mut rows = table(["KEY", "RANGE", "KIND", "COMMIT TS"]);
        for record in &report.records {
            rows.add_row(vec![
                name(&record.key, &record.key_hex),
                record.range.to_string(),
                record.kind.to_owned(),
                record.commit_ts.to_string(),
            ]);
        }
        parts.push(render(&rows));
    }
    parts.join("\n")
}

pub(crate) async fn show(context: &Context, args: Show) -> Result<(), Failure> {
    let client = context.connect().await?;
    let ts = Timestamp(args.ts);
    let mut found = TxnScan::new(args.limit);
    match args.key {
        None => find_all(context, &client, ts, &mut found).await?,
        Some(key) => found.search_from(&client, ts, key, &[KeyRange::all()]).await?,
    }
    let (now, safe_point) = (client.timestamp().await?, client.gc_safe_point().await?);
    let report = found.report::<u64>(ts, now, safe_point);
    match context.global.output {
        Format::Json => print_fields(Format::Json, &report),
        Format::Table => line(text(&report).as_bytes()),
    }
}

async fn find_all(
    context: &Context,
    client: &Client,
    ts: Timestamp,
    found: &mut TxnScan,
) -> Result<(), Failure> {
    let ranges = match context.admin().status().await {
        Err(error) if error.is_denied() => client.ranges(KeyRange::all(), 0).await?.len() as u64,
        status => status?.ranges,
    };
    let bar = ProgressBar::new(ranges).with_style(
        ProgressStyle::with_template("{wide_bar} {pos}/{len} ranges read, {eta} left")
            .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    let (mut walk, mut last) = (client.txn_records(ts, &KeyRange::all()), None);
    let failure = |error: ClientError| match error.is_denied() {
        true => Failure {
            hint: "this reads all keys; pass --key with a key of the transaction".to_owned(),
            ..error.into()
        },
        false => Failure::from(error),
    };
    while let Some(part) = walk.next().await.map_err(failure)? {
        if last.replace(part.range) != Some(part.range) {
            bar.inc(1);
        }
        found.add(part);
    }
    bar.finish_and_clear();
    Ok(())
}

#[cfg(test)]
mod tests {
    use cribwork_client::TxnRecords;
    use cribwork_proto::cribwork::txn::Trace;
    use cribwork_proto::kvrpcpb::{LockInfo, Op};
    use cribwork_types::RangeId;

    use super::*;

    #[test]
    fn locks_and_records_are_printed_as_tables() {
        let lock = |key: &'static str| LockInfo {
            key: key.into(),
            primary_lock: "a".into(),
            lock_ttl: 3_000,
            ..Default::default()
        };
        let records = vec![Trace { key: "c".into(), op: Op::Del.into(), commit_ts: 9 }];
        let mut found = TxnScan::new(1);
        found.add(TxnRecords { range: RangeId(7), locks: vec![lock("a"), lock("bb")], records });
        let report =
            found.report(Timestamp::new(1_000, 0), Timestamp::new(1_500, 0), Timestamp::ZERO);
        let text = text(&report);
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "transaction 262144000, started 0.5s ago");
        assert_eq!(lines[2], "keys: 2 locked, 1 committed, 0 rolled back");
        let cells: Vec<_> = lines[4].split_whitespace().collect();
        assert_eq!(cells, ["a", "7", "put", "2.5s", "0", "this"]);
        assert_eq!(lines[6].split_whitespace().collect::<Vec<_>>(), ["c", "7", "delete", "9"]);
    }
}
