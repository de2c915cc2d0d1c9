//! How a backup is printed. Scripts rely on the JSON: fields may be added, but never renamed or removed.

use std::collections::BTreeMap;

use comfy_table::Table;
use cribwork_backup::{Manifest, describe_spans, format_time};
use cribwork_types::KeyRange;
use serde::Serialize;

use crate::output::shapes::size;
use crate::output::{hex, table};

/// A row of `backup list`.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    number: u64,
    kind: &'static str,
    timestamp: u64,
    time: String,
    cluster_id: u64,
    format: u32,
    spans: Vec<Span>,
    txn_rows: u64,
    raw_rows: u64,
    /// Of keys and values.
    bytes: u64,
    files: usize,
    /// Of the data files.
    stored_bytes: u64,
    /// Of the transactional keys.
    digest: String,
    settings: BTreeMap<String, String>,
    /// The spans, for the table.
    #[serde(skip)]
    keys: String,
}

/// An empty end means unbounded.
#[derive(Debug, Serialize)]
pub(super) struct Span {
    start_hex: String,
    end_hex: String,
}

pub(super) fn spans(spans: &[KeyRange]) -> Vec<Span> {
    spans.iter().map(|span| Span { start_hex: hex(&span.start), end_hex: hex(&span.end) }).collect()
}

impl Summary {
    pub(super) fn new(manifest: &Manifest) -> Self {
        let digest = manifest.txn_digest();
        Self {
            number: manifest.number,
            kind: "full",
            timestamp: manifest.timestamp,
            time: format_time(manifest.ts()),
            cluster_id: manifest.cluster_id,
            format: manifest.format,
            spans: spans(&manifest.spans),
            txn_rows: digest.rows,
            raw_rows: manifest.raw_rows(),
            bytes: manifest.files().map(|file| file.bytes).sum(),
            files: manifest.files().count(),
            stored_bytes: manifest.files().map(|file| file.size).sum(),
            digest: format!("{:032x}", digest.hash),
            settings: manifest.settings.clone(),
            keys: describe_spans(&manifest.spans),
        }
    }
}

pub(super) fn summaries_table(summaries: &[Summary]) -> Table {
    let mut rows =
        table(["BACKUP", "TIME", "TIMESTAMP", "TXN ROWS", "RAW ROWS", "DATA", "STORED", "KEYS"]);
    for it in summaries {
        rows.add_row(vec![
            it.number.to_string(),
            it.time.clone(),
            it.timestamp.to_string(),
            it.txn_rows.to_string(),
            it.raw_rows.to_string(),
            size(it.bytes),
            size(it.stored_bytes),
            it.keys.clone(),
        ]);
    }
    rows
}
