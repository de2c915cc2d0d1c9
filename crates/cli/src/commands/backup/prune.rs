//! `backup prune`.

use cribwork_backup::{PruneOptions, Pruned, Repository, Spared};
use serde::Serialize;

use crate::args::{Consent, Format};
use crate::context::Context;
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{line, note, print_fields};

/// The output of `backup prune`. Backups are given by their numbers.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    deleted: Vec<u64>,
    kept: Vec<u64>,
    files: u64,
    bytes: u64,
    /// Why no further backup is deleted.
    reason: String,
}

pub(super) async fn prune(
    context: &Context,
    url: &str,
    repository: &Repository,
    options: PruneOptions,
    consent: Consent,
) -> Result<(), Failure> {
    if consent.asks() {
        ask(context, url, repository, options, consent).await?;
    }
    let (Pruned { deleted, kept, files, bytes }, spared) = repository.prune_chain(options).await?;
    let reason = reason(options, &kept, spared);
    let dry_run = options.dry_run;
    if !dry_run && !deleted.is_empty() {
        super::report::pruned(context, url, repository).await;
    }
    if context.global.output == Format::Json {
        return print_fields(
            Format::Json,
            &Report { dry_run, deleted, kept, files, bytes, reason },
        );
    }
    if deleted.is_empty() || spared != Spared::default() {
        note(&context.global, &reason);
    }
    let action = if dry_run { "would delete" } else { "deleted" };
    let (deleted, kept, size) = (describe(&deleted), describe(&kept), size(bytes));
    line(format!("{action}: {deleted}, {files} data files, {size}\nkept: {kept}").as_bytes())
}

/// Asks again if more backups have become due while the question was open.
async fn ask(
    context: &Context,
    url: &str,
    repository: &Repository,
    options: PruneOptions,
    consent: Consent,
) -> Result<(), Failure> {
    let mut agreed = None;
    loop {
        let Pruned { deleted, files, bytes, .. } =
            repository.prune(PruneOptions { dry_run: true, ..options }).await?;
        if agreed.as_ref() == Some(&deleted) || (deleted.is_empty() && files == 0) {
            return Ok(());
        }
        let mut plan = Plan::new(url);
        plan.delete(format!("{}, {files} data files, {}", describe(&deleted), size(bytes)), None);
        consent.announce(&context.global, &plan)?;
        agreed = Some(deleted);
    }
}

/// Why the oldest of `kept` stays.
fn reason(options: PruneOptions, kept: &[u64], spared: Spared) -> String {
    let Spared { needed, stored_recently } = spared;
    if let Some(disputed @ [_, ..]) = kept.get(needed..needed + stored_recently) {
        return format!(
            "keeping {}: old by the cluster's timestamps, but recent by the storage's clock; unless the files were copied recently, check the clocks of the nodes, of the storage and of this machine",
            describe(disputed)
        );
    }
    if let (Some(increment), 1..) = (kept.get(needed), needed) {
        return format!(
            "backup {increment} is an increment that needs {}; take full backups with `backup create --full-every 7d`, so that older ones can be deleted",
            describe(&kept[..needed])
        );
    }
    match (options.keep, options.older_than) {
        (None, None) => {
            "without --keep or --older-than, only the files of interrupted backups are deleted"
                .to_owned()
        }
        (Some(keep), _) if kept.len() <= keep.get() => {
            format!("--keep {keep} covers all remaining backups")
        }
        (_, Some(age)) if kept.len() > 1 => {
            format!("no remaining backup is older than {}", humantime::format_duration(age))
        }
        _ => "the newest backup always stays".to_owned(),
    }
}

fn describe(numbers: &[u64]) -> String {
    match numbers {
        [] => "no backup".to_owned(),
        [only] => format!("backup {only}"),
        [first, .., last] => format!("backups {first} to {last}"),
    }
}
