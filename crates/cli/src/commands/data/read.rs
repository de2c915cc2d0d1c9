//! `get`, `scan`, `ttl` and `locate`.

use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Client, ClientError, KvPair, PagedScan, RawPagedScan};
use cribwork_types::keyspace::{KeyspaceId, Mode};
use cribwork_types::{KeyRange, key};
use serde::Serialize;

use super::{Api, raw};
use crate::args::{Family, Format, Get, Listing, spelling};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::{Pair, Range, pairs_table, ranges_table};
use crate::output::{self, as_argument, escaped_lines, line, note, print, print_fields, table};

const ABSENT: &str = "CW-CLI-ABSENT";
/// The default of `--limit`.
const LIMIT: u32 = 100;
/// Delay before `locate` retries while the key's range is being split.
const SPLIT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A row of `scan --keys-only`.
#[derive(Serialize)]
struct Key<'k> {
    /// Null if it is not UTF-8.
    key: Option<&'k str>,
    key_hex: String,
}

#[derive(Serialize)]
struct Count {
    count: u64,
}

#[derive(Serialize)]
struct Ttl {
    ttl: u64,
}

/// A paged scan over either API.
pub(super) enum Scanner {
    Raw(RawPagedScan),
    Txn(PagedScan),
}

impl Scanner {
    pub(super) async fn new(
        context: &Context,
        client: &Client,
        api: Api,
        span: KeyRange,
        listing: Listing,
    ) -> Result<Self, ClientError> {
        let keys_only = listing.keys_only || listing.count;
        let rows = if listing.count { u32::MAX } else { listing.limit.unwrap_or(LIMIT) + 1 };
        Ok(match api {
            Api::Raw(family) => {
                let raw = raw(client, family);
                let walk = if listing.reverse {
                    raw.reverse_scan_pages(span)
                } else {
                    raw.scan_pages(span)
                };
                Scanner::Raw(if keys_only { walk.keys_only() } else { walk }.page_rows(rows))
            }
            Api::Txn => {
                let snapshot = client.snapshot(context.read_ts(client, listing.snapshot.at).await?);
                let walk = if listing.reverse {
                    snapshot.reverse_scan_pages(span)
                } else {
                    snapshot.scan_pages(span)
                };
                Scanner::Txn(if keys_only { walk.keys_only() } else { walk }.page_rows(rows))
            }
        })
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<KvPair>>, ClientError> {
        match self {
            Scanner::Raw(walk) => walk.next().await,
            Scanner::Txn(walk) => walk.next().await,
        }
    }
}

pub(super) async fn get(context: &Context, api: Api, get: Get) -> Result<(), Failure> {
    if get.raw && context.global.output == Format::Json {
        let hint = "omit one of them; the JSON output has the exact bytes in value_hex";
        return Err(Failure::usage("--raw cannot be used with --output json", hint));
    }
    within(context, Kind::Read, async {
        let client = context.connect().await?;
        let found = match api {
            Api::Raw(family) => raw(&client, family).get(get.key.clone()).await?,
            Api::Txn => {
                let ts = context.read_ts(&client, get.listing.snapshot.at).await?;
                client.snapshot(ts).get(get.key.clone()).await?
            }
        };
        let value = found.ok_or_else(|| absent(&get.key))?;
        match context.global.output {
            Format::Json => print_fields(Format::Json, &Pair::new((get.key, value))),
            Format::Table if get.raw => output::bytes(&value),
            Format::Table if get.listing.hex => line(hex::encode(value).as_bytes()),
            Format::Table if std::io::stdout().is_terminal() => {
                line(escaped_lines(&text(&value)).as_bytes())
            }
            Format::Table => line(&value),
        }
    })
    .await
}

pub(super) async fn ttl(context: &Context, cf: Option<Family>, key: Bytes) -> Result<(), Failure> {
    within(context, Kind::Read, async {
        let found = raw(&context.connect().await?, cf).get_ttl(key.clone()).await?;
        let ttl = found.ok_or_else(|| absent(&key))?.as_secs();
        match context.global.output {
            Format::Json => print_fields(Format::Json, &Ttl { ttl }),
            Format::Table => line(ttl.to_string().as_bytes()),
        }
    })
    .await
}

pub(super) async fn scan(
    context: &Context,
    api: Api,
    span: KeyRange,
    listing: Listing,
) -> Result<(), Failure> {
    let kind = if listing.count { Kind::BulkRead } else { Kind::Read };
    within(context, kind, async {
        let mut walk = Scanner::new(context, &context.connect().await?, api, span, listing).await?;
        if listing.count {
            return count(context, walk).await;
        }
        let (limit, mut rows) = (listing.limit.unwrap_or(LIMIT) as usize, Vec::new());
        // Read one row past the limit to learn whether more keys follow.
        while rows.len() <= limit
            && let Some(page) = walk.next().await?
        {
            rows.extend(page);
        }
        let next = rows.get(limit).map(|(key, _)| as_argument(key));
        rows.truncate(limit);
        let has_escapes = context.global.output == Format::Table
            && !(listing.hex || listing.keys_only)
            && rows.iter().any(|(key, _)| as_argument(key).as_bytes() != &key[..]);
        print_rows(context.global.output, rows, listing)?;
        if has_escapes {
            let text = "as arguments, some of these keys are written in hexadecimal; --keys-only shows how";
            note(&context.global, text);
        }
        if let Some(next) = next {
            let text = format!(
                "the scan stopped at the limit of {limit}; the next key is {next}; \
                 raise --limit, or use --count or export"
            );
            note(&context.global, &text);
        }
        Ok(())
    })
    .await
}

async fn count(context: &Context, mut walk: Scanner) -> Result<(), Failure> {
    let mut count = 0;
    while let Some(page) = walk.next().await? {
        count += page.len() as u64;
    }
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Count { count }),
        Format::Table => line(count.to_string().as_bytes()),
    }
}

fn print_rows(format: Format, rows: Vec<KvPair>, listing: Listing) -> Result<(), Failure> {
    let hex_key = |key: &Bytes| format!("0x{}", hex::encode(key));
    match format {
        Format::Json if listing.keys_only => {
            let keys = rows.iter().map(|(key, _)| Key {
                key: std::str::from_utf8(key).ok(),
                key_hex: hex::encode(key),
            });
            print_fields(Format::Json, &keys.collect::<Vec<_>>())
        }
        // One key per line, in the form that other commands accept.
        Format::Table if listing.keys_only => rows.iter().try_for_each(|(key, _)| {
            line(if listing.hex { hex_key(key) } else { as_argument(key) }.as_bytes())
        }),
        Format::Table if listing.hex => {
            let mut cells = table(["KEY", "VALUE"]);
            cells.add_rows(rows.iter().map(|(key, value)| [hex_key(key), hex::encode(value)]));
            line(output::render(&cells).as_bytes())
        }
        _ => print(format, &rows.into_iter().map(Pair::new).collect(), pairs_table),
    }
}

/// Range bounds are encoded keys. A raw key is compared with them as it is, so the same key may lie in different
/// ranges for the two APIs.
pub(super) async fn locate(context: &Context, api: Api, key: Bytes) -> Result<(), Failure> {
    let mode = if matches!(api, Api::Txn) { Mode::Txn } else { Mode::Raw };
    within(context, Kind::Read, async {
        let routed: Bytes = match &context.global.keyspace {
            Some(name) => {
                let id = KeyspaceId(context.connect().await?.load_keyspace(name).await?.id);
                key::encode(&id.prefix(mode).add_to(&key)).into()
            }
            None if mode == Mode::Raw => key.clone(),
            None => key::encode(&key).into(),
        };
        let admin = context.admin();
        loop {
            if let Some(range) = admin.range_of(routed.clone()).await? {
                let range = Range::from(range);
                return print(context.global.output, &range, |range| ranges_table([range]));
            }
            context.runtime.sleep(SPLIT_RETRY_DELAY).await;
        }
    })
    .await
}

/// Returns valid UTF-8 unchanged, and escapes anything else.
pub(super) fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

fn absent(key: &[u8]) -> Failure {
    let message = format!("key {} does not exist", key.escape_ascii());
    let hint = "`kv` and `txn` do not see each other's keys; check which one wrote the key";
    Failure::new(ABSENT, message, hint)
}

/// If a key does not exist, adds how to write the other key that its spelling may have meant.
pub(crate) fn with_spelling(failure: Failure, typed_keys: &[String]) -> Failure {
    match typed_keys.iter().find_map(|key| spelling::for_absent(key)) {
        Some(advice) if failure.code == ABSENT => {
            Failure { hint: format!("{}; {advice}", failure.hint), ..failure }
        }
        _ => failure,
    }
}
