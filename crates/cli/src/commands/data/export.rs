//! `export`: writes keys to stdout or a file.

use std::io::ErrorKind;
use std::path::Path;

use cribwork_client::ClientError;
use cribwork_transfer::{Api, Export, ExportOptions};
use cribwork_types::KeyRange;

use super::prefix_hint;
use super::progress::Progress;
use crate::args::time::Time;
use crate::context::Context;
use crate::context::consent::empty_source;
use crate::context::deadline::{Kind, within};
use crate::context::signals::Signals;
use crate::output::failure::Failure;
use crate::output::{note, warn};

pub(super) async fn export(
    context: &Context,
    api: Api,
    span: KeyRange,
    at: Option<Time>,
    options: ExportOptions,
) -> Result<(), Failure> {
    let options = options.completed()?;
    let name = options.file.as_ref().map_or("stdout".to_owned(), |path| path.display().to_string());
    within(context, Kind::Stream, async {
        let client = context.connect().await?.with_low_priority();
        let mut progress = Progress::new(context, None);
        // The rows may reach the terminal, also through a pipe.
        if options.file.is_none() && !Path::new("/dev/stdout").is_file() {
            progress.hide_bar();
        }
        let export = Export::open(&*context.runtime, options, api)
            .map_err(|error| Failure::system(&format!("cannot write {name}"), &error))?;
        let read = async {
            match api {
                Api::Raw(family) => {
                    export.read_raw(&client, family, span.clone(), &mut progress).await
                }
                Api::Txn => {
                    let at = context.read_ts(&client, at).await?;
                    export.read_txn(&client, span.clone(), at, &mut progress).await
                }
            }
        };
        let read = unless_interrupted(export.is_temporary, read).await;
        let rows = progress.rows();
        drop(progress);
        match export.finish(read.is_ok()).await {
            Ok(warnings) => warnings.iter().for_each(|warning| warn(&context.global, warning)),
            // The reader has closed the pipe, as in `export | head`.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Err(empty_source("the export", &name));
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                let hint = "--format jsonl can hold every row";
                return Err(Failure::usage(error.to_string(), hint));
            }
            Err(error) => {
                return Err(Failure::system(&format!("the export is incomplete: {name}"), &error));
            }
        }
        read.map_err(|failure| {
            let message =
                format!("the export is incomplete after {rows} rows: {}", failure.message);
            Failure { message, ..failure }
        })?;
        note(&context.global, &format!("rows exported: {rows}"));
        if rows == 0 {
            prefix_hint::note_tuples(context, &client, api, &span).await;
        }
        Ok(())
    })
    .await
}

/// Turns a signal into a failure, so that the temporary file is deleted.
async fn unless_interrupted(
    is_temporary: bool,
    read: impl Future<Output = Result<(), ClientError>>,
) -> Result<(), Failure> {
    let Some(mut signals) = is_temporary.then(Signals::take).transpose()? else {
        return read.await.map_err(Failure::from);
    };
    tokio::select! {
        outcome = read => outcome.map_err(Failure::from),
        () = signals.next() => Err(Failure::new("CW-CLI-INTERRUPTED", "interrupted", "the file is unchanged")),
    }
}
