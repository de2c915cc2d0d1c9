//! `cribwork top`: the busiest senders, ranges and keys, and the transactions that block others.

use std::cmp::Reverse;

use cribwork_console::shapes::{Busiest, OpenTxn, seconds};
use cribwork_proto::cribwork::inspect::LoadRequest;
use futures::future::join;
use serde::Serialize;

use crate::args::Format;
use crate::context::Context;
use crate::context::nodes::{Nodes, READ_TIMEOUT};
use crate::output::failure::Failure;
use crate::output::{line, print_fields, render, table, warn};

/// A transaction of this age is listed even without waiters. Nodes do not see the clients that retry on their own.
const LONG_TRANSACTION_MS: u64 = 1000;

#[derive(Serialize)]
struct Top {
    #[serde(flatten)]
    busiest: Busiest<u64>,
    transactions: Vec<OpenTxn<u64>>,
    missing: Vec<Missing>,
}

/// A node whose figures are absent or incomplete.
#[derive(Serialize)]
struct Missing {
    store: u64,
    reason: String,
}

pub(super) async fn top(context: &Context, limit: usize) -> Result<(), Failure> {
    let nodes = Nodes::find(context).await?;
    let loads = nodes.ask(READ_TIMEOUT, |mut node| async move { node.load(LoadRequest {}).await });
    let (loads, open) = join(loads, nodes.transactions()).await;
    if let Some((_, failure)) = loads.failures.first().filter(|_| loads.responses.is_empty()) {
        return Err(failure.clone());
    }
    let now_ms = loads.responses.iter().map(|it| it.time_ms).max().unwrap_or_default();
    let mut transactions = open.open(now_ms);
    transactions.retain(|it| it.waiters > 0 || it.age_ms >= LONG_TRANSACTION_MS);
    transactions.sort_by_key(|it| Reverse(it.waiters));
    transactions.truncate(limit);
    let failures = loads.failures.into_iter().chain(open.failures);
    let mut missing: Vec<_> =
        failures.map(|(store, failure)| Missing { store, reason: failure.message }).collect();
    missing.sort_by_key(|it| it.store);
    missing.dedup_by_key(|it| it.store);
    // The nodes have hidden the keys that the user may not read.
    let busiest = Busiest::new(&loads.responses.iter().collect::<Vec<_>>(), limit, |_, _| true);
    let top = Top { busiest, transactions, missing };
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &top);
    }
    for it in &top.missing {
        warn(&context.global, &format!("figures of store {} are missing: {}", it.store, it.reason));
    }
    line(text(&top).as_bytes())
}

fn text(top: &Top) -> String {
    let mut senders = table(["USER OR CLIENT", "REQUESTS/S", "BYTES/S", "REFUSED/S", "WAITING"]);
    for it in &top.busiest.senders {
        let mut cells = vec![it.name.clone()];
        cells.extend([it.requests, it.bytes, it.refused, it.waiting].map(|it| it.to_string()));
        senders.add_row(cells);
    }
    let mut ranges = table(["RANGE", "LEADER", "REQUESTS/S"]);
    for it in &top.busiest.ranges {
        ranges.add_row(vec![it.range, it.store, it.load]);
    }
    let mut keys = table(["KEY", "SPACE", "RANGE", "REQUESTS/S"]);
    for it in &top.busiest.keys {
        let (range, load) = (it.range.to_string(), it.load.to_string());
        let key = it.key_tuple.as_ref().unwrap_or(&it.key).clone();
        keys.add_row(vec![key, it.space.to_owned(), range, load]);
    }
    let mut transactions = table(["TRANSACTION", "OWNER", "STATE", "AGE", "LOCKS", "WAITERS"]);
    for it in &top.transactions {
        transactions.add_row(vec![
            it.start_ts.to_string(),
            it.owner.as_deref().unwrap_or("unknown").to_owned(),
            it.state.to_owned(),
            seconds(it.age_ms),
            it.locks.to_string(),
            it.waiters.to_string(),
        ]);
    }
    [senders, ranges, keys, transactions].iter().map(render).collect::<Vec<_>>().join("\n\n")
}
