//! Writes keys to stdout or a file.
//!
//! A dedicated thread encodes and writes, so that a slow reader of stdout stalls neither the connections nor the
//! renewal of the service safe point. At most three pages are in memory: one being read, one queued, one being written.

use std::io::{BufWriter, IsTerminal};
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, Runtime, Timestamp};
use tokio::sync::{mpsc, oneshot};

use crate::destination::Destination;
use crate::formats::{Row, Warnings, Writer};
use crate::{Api, Compression, ExportOptions, Family, FileFormat, Observer, TransferError, raw};

const QUEUED_PAGES_MAX: usize = 1;
const BUFFER_BYTES: usize = 256 << 10;

/// What the writing thread receives. If the queue closes before `End`, the export has failed.
enum Part {
    Page(Vec<Row>),
    End,
}

/// An export whose output is open.
pub struct Export {
    queue: mpsc::Sender<Part>,
    written: oneshot::Receiver<std::io::Result<Warnings>>,
    /// There is a temporary file, which is deleted unless the export is complete.
    pub is_temporary: bool,
}

impl Export {
    /// Opens the output. `options` must be [completed](ExportOptions::completed).
    pub fn open(runtime: &dyn Runtime, options: ExportOptions, api: Api) -> std::io::Result<Self> {
        let destination = Destination::open(options.file.as_deref(), options.compress)?;
        let is_temporary = destination.is_temporary();
        let ((queue, parts), (done, written)) =
            (mpsc::channel(QUEUED_PAGES_MAX), oneshot::channel());
        let writer =
            async move { drop(done.send(write_parts(parts, destination, options, api).await)) };
        runtime.spawn_worker("export", Box::pin(writer));
        Ok(Self { queue, written, is_temporary })
    }

    /// Waits for the writer. The error is `AlreadyExists` if an export without rows would replace data, and
    /// `InvalidData` if the format cannot hold a row.
    pub async fn finish(self, is_complete: bool) -> std::io::Result<Warnings> {
        if is_complete {
            // If the writer has stopped, `written` has the reason.
            let _ = self.queue.send(Part::End).await;
        }
        drop(self.queue);
        self.written.await.unwrap_or_else(|error| Err(std::io::Error::other(error)))
    }

    /// Returns false if the writer has stopped.
    async fn send(&self, rows: Vec<Row>, observer: &mut dyn Observer) -> bool {
        let bytes: usize = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        observer.advance(rows.len() as u64, bytes as u64);
        self.queue.send(Part::Page(rows)).await.is_ok()
    }

    /// Writes the raw keys of one column family, or of all.
    pub async fn read_raw(
        &self,
        client: &Client,
        only: Option<Family>,
        span: KeyRange,
        observer: &mut dyn Observer,
    ) -> Result<(), ClientError> {
        let families = Family::value_variants().iter().copied().map(Some);
        for family in families.filter(|family| only.is_none() || only == *family) {
            let mut walk = raw(client, family).scan_pages(span.clone());
            while let Some(page) = walk.next_with_ttl().await? {
                let rows = page.into_iter().map(|(key, value, ttl)| Row {
                    key,
                    value,
                    ttl,
                    deadline_ms: 0,
                    family,
                    deleted: false,
                });
                if !self.send(rows.collect(), observer).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Writes the transactional keys as of `at`.
    pub async fn read_txn(
        &self,
        client: &Client,
        span: KeyRange,
        at: Timestamp,
        observer: &mut dyn Observer,
    ) -> Result<(), ClientError> {
        let safe_point = match client.keep_versions(at, Duration::MAX).await {
            Err(error) if error.is_denied() => {
                let text = "without the right hold, the export fails if its snapshot becomes older \
                        than gc_life_time";
                observer.note(text);
                None
            }
            safe_point => Some(safe_point?),
        };
        let mut walk = client.snapshot(at).scan_pages(span);
        while let Some(page) = walk.next().await? {
            let rows = page.into_iter().map(|(key, value)| Row {
                deadline_ms: walk.deadline_ms(&key),
                key,
                value,
                ..Row::default()
            });
            if !self.send(rows.collect(), observer).await {
                break;
            }
        }
        // The cluster allows a limited number of service safe points, and would keep this one for another minute.
        if let Some(safe_point) = safe_point {
            safe_point.release().await;
        }
        Ok(())
    }
}

impl ExportOptions {
    /// Takes the missing options from the name of the file, and checks that they fit together.
    pub fn completed(mut self) -> Result<Self, TransferError> {
        self.file = self.file.filter(|path| !matches!(path.to_str(), Some("-" | "/dev/stdout")));
        let name =
            self.file.as_deref().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
        let mut endings: Vec<_> = name.split('.').skip(1).collect();
        if let Some(compression) =
            endings.last().and_then(|it| Compression::from_str(it, true).ok())
        {
            self.compress.get_or_insert(compression);
            endings.pop();
        }
        if let (None, Some(ending)) = (self.format, endings.last()) {
            let hint = "end it with .jsonl, .json, .csv or .tsv, and perhaps .gz or .zst; or pass --format";
            let unknown =
                |_| TransferError::usage("the name of --file does not tell the format", hint);
            self.format = Some(FileFormat::from_str(ending, true).map_err(unknown)?);
        }
        let is_table = matches!(self.format, Some(FileFormat::Csv | FileFormat::Tsv));
        if self.spreadsheet && !is_table {
            return Err(TransferError::usage(
                "--spreadsheet is for CSV and TSV",
                "omit it, or add --format csv",
            ));
        }
        if self.documents && (is_table || self.format == Some(FileFormat::Etcd)) {
            return Err(TransferError::usage(
                "--documents is for the formats jsonl and json",
                "omit it",
            ));
        }
        if self.compress.is_some() && self.file.is_none() && std::io::stdout().is_terminal() {
            return Err(TransferError::usage(
                "a terminal cannot show compressed data",
                "redirect it, or add --file",
            ));
        }
        Ok(self)
    }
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
    let mut spares_longer = !options.allow_empty;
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
