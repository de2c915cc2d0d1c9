//! `export`: writes keys to stdout or a file.
//!
//! A dedicated thread encodes and writes, so that a slow reader of stdout stalls neither the connections nor the
//! renewal of the service safe point. At most three pages are in memory: one being read, one queued, one being written.

use std::io::{BufWriter, ErrorKind, IsTerminal};
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use cribwork_client::{Client, ClientError};
use cribwork_types::KeyRange;
use tokio::sync::{mpsc, oneshot};

use super::destination::Destination;
use super::formats::{Row, Warnings, Writer};
use super::progress::Progress;
use super::{Api, raw};
use crate::args::time::Time;
use crate::args::{Compression, ExportOptions, Family, FileFormat};
use crate::context::Context;
use crate::context::consent::empty_source;
use crate::context::deadline::{Kind, within};
use crate::context::signals::Signals;
use crate::output::failure::Failure;
use crate::output::{note, warn};

const QUEUED_PAGES_MAX: usize = 1;
const BUFFER_BYTES: usize = 256 << 10;

/// What the writing thread receives. If the queue closes before `End`, the export has failed.
enum Part {
    Page(Vec<Row>),
    End,
}

/// The sending side of the queue.
struct Pages<'c> {
    queue: mpsc::Sender<Part>,
    progress: Progress<'c>,
}

impl Pages<'_> {
    /// Returns false if the writer has stopped.
    async fn send(&mut self, rows: Vec<Row>) -> bool {
        self.progress.add_bytes(rows.iter().map(|row| row.key.len() + row.value.len()).sum());
        self.progress.add_rows(rows.len() as u64);
        self.queue.send(Part::Page(rows)).await.is_ok()
    }
}

pub(super) async fn export(
    context: &Context,
    api: Api,
    span: KeyRange,
    at: Option<Time>,
    options: ExportOptions,
) -> Result<(), Failure> {
    let options = completed(options)?;
    let name = options.file.as_ref().map_or("stdout".to_owned(), |path| path.display().to_string());
    within(context, Kind::Stream, async {
        let client = context.connect().await?.with_low_priority();
        let destination = Destination::open(options.file.as_deref(), options.compress)
            .map_err(|error| Failure::system(&format!("cannot write {name}"), &error))?;
        let signals = destination.is_temporary().then(Signals::take).transpose()?;
        let (queue, parts) = mpsc::channel(QUEUED_PAGES_MAX);
        let mut pages = Pages { queue, progress: Progress::new(context, None) };
        // The rows may reach the terminal, also through a pipe.
        if options.file.is_none() && !Path::new("/dev/stdout").is_file() {
            pages.progress.hide_bar();
        }
        let (done, written) = oneshot::channel();
        let writer =
            async move { drop(done.send(write_parts(parts, destination, options, api).await)) };
        context.runtime.spawn_worker("export", Box::pin(writer));
        let read = async {
            match api {
                Api::Raw(family) => read_raw(&client, family, span, &mut pages).await,
                Api::Txn => read_txn(context, &client, span, at, &mut pages).await,
            }
        };
        let read = unless_interrupted(signals, read).await;
        if read.is_ok() {
            // If the writer has stopped, `written` has the reason.
            let _ = pages.queue.send(Part::End).await;
        }
        let rows = pages.progress.rows();
        drop(pages);
        match written.await.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Ok(warnings) => warnings.iter().for_each(|warning| warn(&context.global, warning)),
            // The reader has closed the pipe, as in `export | head`.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Err(empty_source("the export", &name));
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(Failure::usage(error.to_string(), "choose another --format"));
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
        Ok(())
    })
    .await
}

/// Takes the missing options from the name of the file, and checks that they fit together.
fn completed(mut options: ExportOptions) -> Result<ExportOptions, Failure> {
    options.file = options.file.filter(|path| !matches!(path.to_str(), Some("-" | "/dev/stdout")));
    let name =
        options.file.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    let mut endings: Vec<_> = name.split('.').skip(1).collect();
    if let Some(compression) = endings.last().and_then(|it| Compression::from_str(it, true).ok()) {
        options.compress.get_or_insert(compression);
        endings.pop();
    }
    if let (None, Some(ending)) = (options.format, endings.last()) {
        let hint =
            "end it with .jsonl, .json, .csv or .tsv, and perhaps .gz or .zst; or pass --format";
        let unknown = |_| Failure::usage("the name of --file does not tell the format", hint);
        options.format = Some(FileFormat::from_str(ending, true).map_err(unknown)?);
    }
    let is_table = matches!(options.format, Some(FileFormat::Csv | FileFormat::Tsv));
    if options.spreadsheet && !is_table {
        return Err(Failure::usage(
            "--spreadsheet is for CSV and TSV",
            "omit it, or add --format csv",
        ));
    }
    if options.documents && (is_table || options.format == Some(FileFormat::Etcd)) {
        return Err(Failure::usage("--documents is for the formats jsonl and json", "omit it"));
    }
    if options.compress.is_some() && options.file.is_none() && std::io::stdout().is_terminal() {
        return Err(Failure::usage(
            "a terminal cannot show compressed data",
            "redirect it, or add --file",
        ));
    }
    Ok(options)
}

/// Turns a signal into a failure, so that the temporary file is deleted.
async fn unless_interrupted(
    signals: Option<Signals>,
    read: impl Future<Output = Result<(), ClientError>>,
) -> Result<(), Failure> {
    let Some(mut signals) = signals else { return read.await.map_err(Failure::from) };
    tokio::select! {
        outcome = read => outcome.map_err(Failure::from),
        () = signals.next() => Err(Failure::new("CW-CLI-INTERRUPTED", "interrupted", "the file is unchanged")),
    }
}

async fn read_raw(
    client: &Client,
    only: Option<Family>,
    span: KeyRange,
    pages: &mut Pages<'_>,
) -> Result<(), ClientError> {
    let families = Family::value_variants().iter().copied().map(Some);
    for family in families.filter(|family| only.is_none() || only == *family) {
        let mut walk = raw(client, family).scan_pages(span.clone());
        while let Some(page) = walk.next_with_ttl().await? {
            let rows = page.into_iter().map(|(key, value, ttl)| Row {
                key,
                value,
                ttl,
                family,
                deleted: false,
            });
            if !pages.send(rows.collect()).await {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn read_txn(
    context: &Context,
    client: &Client,
    span: KeyRange,
    at: Option<Time>,
    pages: &mut Pages<'_>,
) -> Result<(), ClientError> {
    let at = context.read_ts(client, at).await?;
    let safe_point = match client.keep_versions(at, Duration::MAX).await {
        Err(error) if error.is_denied() => {
            let text = "without the right hold, the export fails if its snapshot becomes older \
                        than gc_life_time";
            note(&context.global, text);
            None
        }
        safe_point => Some(safe_point?),
    };
    let mut walk = client.snapshot(at).scan_pages(span);
    while let Some(page) = walk.next().await? {
        let rows = page.into_iter().map(|(key, value)| Row { key, value, ..Row::default() });
        if !pages.send(rows.collect()).await {
            break;
        }
    }
    // The cluster allows a limited number of service safe points, and would keep this one for another minute.
    if let Some(safe_point) = safe_point {
        safe_point.release().await;
    }
    Ok(())
}

/// Writes pages until the end, or until the queue is closed. Blocks its thread.
async fn write_parts(
    mut parts: mpsc::Receiver<Part>,
    destination: Destination,
    options: ExportOptions,
    api: Api,
) -> std::io::Result<Warnings> {
    let mut writer =
        Writer::new(BufWriter::with_capacity(BUFFER_BYTES, destination), &options, api)?;
    // A file that is longer than an export without rows holds data.
    let mut spares_longer = !options.allow_empty.allow_empty;
    while let Some(part) = parts.recv().await {
        match part {
            Part::Page(rows) => {
                spares_longer &= rows.is_empty();
                rows.iter().try_for_each(|row| writer.write(row))?;
            }
            Part::End => {
                let warnings = writer.warnings();
                return writer.finish()?.into_inner()?.finish(spares_longer).map(|()| warnings);
            }
        }
        writer.flush()?;
    }
    Ok(writer.warnings())
}
