//! What a copy deletes and overwrites in its target.

use std::ops::ControlFlow;
use std::pin::pin;

use cribwork_types::KeyRange;
use futures::TryStreamExt;

use super::Progress;
use super::pass::{Mode, pass};
use super::side::Side;
use crate::args::TikvCopy;
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::output::failure::Failure;

/// How messages name the source and the target, with their addresses and keyspaces.
pub(super) struct Places {
    pub(super) source: String,
    pub(super) target: String,
}

/// Confirms a copy of `span`, of which `rest` is still to be written.
pub(super) async fn confirm(
    context: &Context,
    flags: &TikvCopy,
    places: &Places,
    (source, target): (&Side, &Side),
    span: &KeyRange,
    rest: Option<KeyRange>,
) -> Result<ControlFlow<()>, Failure> {
    let mut plan = Plan::new(&places.target);
    let noun = if flags.txn { "transactional key" } else { "raw key" };
    let within = if *span == KeyRange::all() { String::new() } else { format!(" in {span}") };
    if let Some(rest) = rest
        && target.has_keys(&rest).await?
    {
        if !source.has_keys(span).await? {
            let source = format!("the source ({noun}s{within} of {})", places.source);
            flags.allow_empty.check(&source, &format!("the keys of {}", places.target))?;
        }
        if flags.consent.reviews() {
            let (deleted, changed) = count(context, source, target, rest).await?;
            plan.delete(format!("{}{within}", counted(deleted, noun)), Some(deleted));
            plan.replace(format!("{}{within}", counted(changed, noun)), Some(changed));
        } else {
            plan.replace(format!("the {noun}s{within} with those of the source"), None);
        }
    }
    flags.consent.confirm(&context.global, &plan)
}

/// The numbers of keys in `span` that only the target has, and that differ there.
async fn count(
    context: &Context,
    source: &Side,
    target: &Side,
    span: KeyRange,
) -> Result<(u64, u64), Failure> {
    let mut progress = Progress::start(context, "comparing");
    let (mut steps, mut deleted, mut changed) =
        (pin!(pass(source, target, span, Mode::Count)), 0, 0);
    while let Some(step) = steps.try_next().await? {
        (deleted, changed) = (deleted + step.deleted, changed + step.changed);
        progress.add(step.keys, step.bytes);
    }
    Ok((deleted, changed))
}
