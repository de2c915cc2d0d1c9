//! `import`: writes the rows of a file to the cluster.

use std::io::IsTerminal;
use std::path::Path;

use cribwork_transfer::{Api, Import, ImportOptions};
use serde::Serialize;

use super::input;
use super::progress::Progress;
use crate::args::Format;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields};

#[derive(Serialize)]
struct Imported {
    rows: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

pub(super) async fn import(
    context: &Context,
    api: Api,
    path: &Path,
    options: ImportOptions,
) -> Result<(), Failure> {
    let is_stdin = path == Path::new("-");
    let source = input::open(path)?;
    let file = if is_stdin { Path::new("/dev/stdin") } else { path }.metadata().ok();
    let mut progress = Progress::new(context, file.filter(|it| it.is_file()).map(|it| it.len()));
    if is_stdin && std::io::stdin().is_terminal() {
        note(&context.global, "reading rows from the terminal; end with Ctrl-D");
        progress.hide_bar();
    }
    let dry_run = options.dry_run;
    let work = async {
        let client = if dry_run { None } else { Some(context.connect().await?) };
        let import = Import {
            runtime: &*context.runtime,
            client: client.as_ref(),
            api,
            timeout: context.global.timeout(),
        };
        let rows = import.run(progress.counted(source), options, &mut progress).await?;
        progress.clear();
        match context.global.output {
            Format::Json => print_fields(Format::Json, &Imported { rows, dry_run }),
            Format::Table => line(import.describe(rows).as_bytes()),
        }
    };
    if dry_run { work.await } else { within(context, Kind::Stream, work).await }
}
