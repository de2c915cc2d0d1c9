//! `backup prune`.

use cribwork_backup::{PruneOptions, Pruned, Repository};
use serde::Serialize;

use crate::args::Format;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{line, print_fields};

/// The output of `backup prune`. Backups are given by their numbers.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    deleted: Vec<u64>,
    kept: Vec<u64>,
    files: u64,
    bytes: u64,
}

pub(super) async fn prune(
    context: &Context,
    repository: &Repository,
    options: PruneOptions,
) -> Result<(), Failure> {
    let Pruned { deleted, kept, files, bytes } = repository.prune(options).await?;
    let dry_run = options.dry_run;
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &Report { dry_run, deleted, kept, files, bytes });
    }
    let action = if dry_run { "would delete" } else { "deleted" };
    let (deleted, kept, size) = (describe(&deleted), describe(&kept), size(bytes));
    line(format!("{action}: {deleted}, {files} data files, {size}\nkept: {kept}").as_bytes())
}

fn describe(numbers: &[u64]) -> String {
    match numbers {
        [] => "no backup".to_owned(),
        [only] => format!("backup {only}"),
        [first, .., last] => format!("backups {first} to {last}"),
    }
}
