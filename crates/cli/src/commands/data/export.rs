//! `export`: writes keys to stdout as JSON lines.
//!
//! A dedicated thread encodes and writes, so that a slow reader of stdout stalls neither the connections nor the
//! renewal of the service safe point. At most three pages are in memory: one being read, one queued, one being written.

use std::io::{BufWriter, ErrorKind, Write};
use std::time::Duration;

use clap::ValueEnum;
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, Timestamp};
use tokio::sync::{mpsc, oneshot};

use super::row::Row;
use super::{Api, raw};
use crate::args::Family;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::note;

const QUEUED_PAGES_MAX: usize = 1;
const BUFFER_BYTES: usize = 256 << 10;

pub(super) async fn export(
    context: &Context,
    api: Api,
    span: KeyRange,
    at: Option<Timestamp>,
) -> Result<(), Failure> {
    if at.is_some() && api != Api::Txn {
        return Err(Failure::usage("raw keys have no history", "omit --at, or use `txn export`"));
    }
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let (pages, queue) = mpsc::channel(QUEUED_PAGES_MAX);
        let (done, written) = oneshot::channel();
        let writer = async move { drop(done.send(write_pages(queue).await)) };
        context.runtime.spawn_worker("export", Box::pin(writer));
        let read = match api {
            Api::Raw(family) => read_raw(&client, family, span, pages).await,
            Api::Txn => read_txn(context, &client, span, at, pages).await,
        };
        let rows = match written.await.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Ok(rows) => rows,
            // The reader has closed the pipe, as in `export | head`.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(Failure::system("the export is incomplete: stdout", &error)),
        };
        read.map_err(|error| {
            let message = format!("the export is incomplete after {rows} rows: {error}");
            Failure { message, ..error.into() }
        })?;
        note(&context.global, &format!("rows exported: {rows}"));
        Ok(())
    })
    .await
}

async fn read_raw(
    client: &Client,
    only: Option<Family>,
    span: KeyRange,
    pages: mpsc::Sender<Vec<Row>>,
) -> Result<(), ClientError> {
    let families = Family::value_variants().iter().copied().map(Some);
    for family in families.filter(|family| only.is_none() || only == *family) {
        let mut walk = raw(client, family).scan_pages(span.clone());
        while let Some(page) = walk.next_with_ttl().await? {
            let rows = page.into_iter().map(|(key, value, ttl)| Row { key, value, ttl, family });
            if pages.send(rows.collect()).await.is_err() {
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
    at: Option<Timestamp>,
    pages: mpsc::Sender<Vec<Row>>,
) -> Result<(), ClientError> {
    let now = client.timestamp().await?;
    let at = at.unwrap_or(now);
    if at > now {
        let why = format!("{at} is in the future; the cluster's time is {now}");
        return Err(ClientError::Invalid { what: "--at", why });
    }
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
        if pages.send(rows.collect()).await.is_err() {
            break;
        }
    }
    // The cluster allows a limited number of service safe points, and would keep this one for another minute.
    if let Some(safe_point) = safe_point {
        safe_point.release().await;
    }
    Ok(())
}

/// Writes pages until the queue is closed, and returns the number of rows. Blocks its thread.
async fn write_pages(mut queue: mpsc::Receiver<Vec<Row>>) -> std::io::Result<u64> {
    let (mut out, mut rows) = (BufWriter::with_capacity(BUFFER_BYTES, std::io::stdout()), 0);
    while let Some(page) = queue.recv().await {
        page.iter().try_for_each(|row| row.write(&mut out))?;
        out.flush()?;
        rows += page.len() as u64;
    }
    Ok(rows)
}
