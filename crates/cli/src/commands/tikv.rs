//! `tikv import` and `tikv export`.

use std::ops::ControlFlow;
use std::time::Duration;

use cribwork_client::ClientOptions;
use cribwork_server::Config;
use cribwork_transfer::Observer;
use cribwork_transfer::tikv::{self, Side};
use cribwork_types::KeyRange;

use super::data::span::with_prefix;
use crate::args::{Tikv, TikvCopy};
use crate::context::Context;
use crate::context::consent::{Plan, counted, place};
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{note, print_fields, warn};

/// Time between two lines of progress.
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

pub(crate) async fn tikv(context: &Context, command: Tikv) -> Result<(), Failure> {
    let (addresses, flags, is_import) = match command {
        Tikv::Import { from, copy } => (from, copy, true),
        Tikv::Export { to, copy } => (to, copy, false),
    };
    if addresses.contains("https://") && flags.options.tikv_cacert.is_none() {
        return Err(Failure::usage(
            "an https address needs an authority",
            "pass --tikv-cacert FILE",
        ));
    }
    let endpoints =
        Config::parse_addresses(&addresses.replace("https://", "").replace("tikv://", ""))
            .map_err(|why| Failure::usage(why, "name TiKV's PD, as in pd1:2379,pd2:2379"))?;
    let (options, span) =
        (&flags.options, flags.prefix.clone().map_or_else(KeyRange::all, with_prefix));
    let progress = &mut Progress::new(context, "");
    let theirs = tikv::connect(
        &context.runtime,
        ClientOptions { endpoints, ..context.options() },
        options,
        progress,
    )
    .await?;
    tikv::check_raw_only(progress, &theirs, span.clone(), !is_import && options.replace).await?;
    within(context, Kind::Stream, async {
        let (client, keyspace) = (context.connect().await?, context.global.keyspace.as_deref());
        let ours = Side::new(&context.runtime, "this cluster", client, keyspace, options).await?;
        let here = place("the cluster", &context.global.endpoints.join(","), keyspace);
        let there = place("TiKV", &addresses, options.tikv_keyspace.as_deref());
        let (source, target, places) = match is_import {
            true => (theirs, ours, [there, here]),
            false => (ours, theirs, [here, there]),
        };
        let mut copy =
            Box::pin(tikv::TikvCopy::begin(source, target, span.clone(), options)).await?;
        let outcome = match Box::pin(confirm(context, &flags, &places, &copy, &span)).await {
            Ok(ControlFlow::Continue(())) => Ok(Some(Box::pin(copy.run(progress)).await?)),
            stopped => stopped.map(|_| None),
        };
        copy.release().await;
        outcome?.map_or(Ok(()), |report| print_fields(context.global.output, &report))
    })
    .await
}

/// Confirms what the copy deletes and overwrites. `source` and `target` name the clusters, with their keyspaces.
async fn confirm(
    context: &Context,
    flags: &TikvCopy,
    [source, target]: &[String; 2],
    copy: &tikv::TikvCopy<'_>,
    span: &KeyRange,
) -> Result<ControlFlow<()>, Failure> {
    let mut plan = Plan::new(target);
    let noun = if flags.options.txn { "transactional key" } else { "raw key" };
    let within = if *span == KeyRange::all() { String::new() } else { format!(" in {span}") };
    if copy.replaces_keys().await? {
        if copy.is_source_empty().await? {
            let source = format!("the source ({noun}s{within} of {source})");
            flags.allow_empty.check(&source, &format!("the keys of {target}"))?;
        }
        if flags.consent.reviews() {
            let (deleted, changed) = copy.count(&mut Progress::new(context, "")).await?;
            plan.delete(format!("{}{within}", counted(deleted, noun)), Some(deleted));
            plan.replace(format!("{}{within}", counted(changed, noun)), Some(changed));
        } else {
            plan.replace(format!("the {noun}s{within} with those of the source"), None);
        }
    }
    flags.consent.confirm(&context.global, &plan)
}

/// Prints lines on stderr, because a move usually runs with its output in a log.
struct Progress<'c> {
    context: &'c Context,
    stage: &'static str,
    printed_at: Duration,
    keys: u64,
    bytes: u64,
}

impl<'c> Progress<'c> {
    fn new(context: &'c Context, stage: &'static str) -> Self {
        Self { context, stage, printed_at: context.runtime.now(), keys: 0, bytes: 0 }
    }
}

impl Observer for Progress<'_> {
    fn begin(&mut self, stage: &'static str) {
        *self = Self::new(self.context, stage);
        self.note(stage);
    }

    fn note(&mut self, text: &str) {
        note(&self.context.global, text);
    }

    fn warn(&mut self, text: &str) {
        warn(&self.context.global, text);
    }

    fn advance(&mut self, keys: u64, bytes: u64) {
        (self.keys, self.bytes) = (self.keys + keys, self.bytes + bytes);
        let now = self.context.runtime.now();
        if now >= self.printed_at + PROGRESS_PERIOD {
            self.printed_at = now;
            note(
                &self.context.global,
                &format!("{}: {} keys, {}", self.stage, self.keys, size(self.bytes)),
            );
        }
    }
}
