//! `get`, `scan`, `ttl` and `locate`.

use std::collections::HashMap;
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Client, ClientError, KvPair, PagedScan, RawPagedScan};
use cribwork_types::keyspace::{KeyspaceId, Mode};
use cribwork_types::{KeyRange, key, tuple_text};
use serde::Serialize;

use super::{Api, prefix_hint, raw};
use crate::args::{Family, Format, Get, Listing, spelling};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::{Pair, Range, deadline_text, pairs_table, ranges_table, unix_ms};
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

    /// The deadline of a transactional key in the last page.
    fn deadline_ms(&self, key: &[u8]) -> Option<u64> {
        let Scanner::Txn(walk) = self else { return None };
        Some(walk.deadline_ms(key)).filter(|ms| *ms != 0)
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
            Api::Raw(family) => {
                raw(&client, family).get(get.key.clone()).await?.map(|it| (it, None))
            }
            Api::Txn => {
                let ts = context.read_ts(&client, get.listing.snapshot.at).await?;
                client.snapshot(ts).get_with_deadline(get.key.clone()).await?
            }
        };
        let (value, deadline) = found.ok_or_else(|| absent(&get.key))?;
        let deadline_ms = deadline.map(unix_ms);
        if let Some(ms) = deadline_ms.filter(|_| context.global.output == Format::Table && !get.raw)
        {
            note(&context.global, &format!("the value expires at {}", deadline_text(ms)));
        }
        match context.global.output {
            Format::Json => {
                print_fields(Format::Json, &Pair::new((get.key, value)).expiring(deadline_ms))
            }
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
        let client = context.connect().await?;
        let walk = Scanner::new(context, &client, api, span.clone(), listing).await?;
        let keys = if listing.count {
            count(context, walk).await?
        } else {
            list(context, walk, listing).await?
        };
        if keys == 0 {
            prefix_hint::note_tuples(context, &client, api, &span).await;
        }
        Ok(())
    })
    .await
}

/// Prints the first rows, and returns their number.
async fn list(context: &Context, mut walk: Scanner, listing: Listing) -> Result<u64, Failure> {
    let mut deadlines = HashMap::new();
    let (limit, mut rows) = (listing.limit.unwrap_or(LIMIT) as usize, Vec::new());
    // Read one row past the limit to learn whether more keys follow.
    while rows.len() <= limit
        && let Some(page) = walk.next().await?
    {
        deadlines
            .extend(page.iter().filter_map(|(key, _)| Some((key.clone(), walk.deadline_ms(key)?))));
        rows.extend(page);
    }
    let next = rows.get(limit).map(|(key, _)| as_typed(key));
    rows.truncate(limit);
    let has_escapes = context.global.output == Format::Table
        && !(listing.hex || listing.keys_only)
        && rows.iter().any(|(key, _)| {
            tuple_text::format(key).is_none() && as_argument(key).as_bytes() != &key[..]
        });
    let count = rows.len() as u64;
    print_rows(context.global.output, rows, &deadlines, listing)?;
    if has_escapes {
        let text =
            "as arguments, some of these keys are written in hexadecimal; --keys-only shows how";
        note(&context.global, text);
    }
    if let Some(next) = next {
        let text = format!(
            "the scan stopped at the limit of {limit}; the next key is {next}; \
                 raise --limit, or use --count or export"
        );
        note(&context.global, &text);
    }
    Ok(count)
}

/// A key as a person would type it.
fn as_typed(key: &[u8]) -> String {
    tuple_text::format(key).unwrap_or_else(|| as_argument(key))
}

/// Prints the number of keys, and returns it.
async fn count(context: &Context, mut walk: Scanner) -> Result<u64, Failure> {
    let mut count = 0;
    while let Some(page) = walk.next().await? {
        count += page.len() as u64;
    }
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Count { count })?,
        Format::Table => line(count.to_string().as_bytes())?,
    }
    Ok(count)
}

fn print_rows(
    format: Format,
    rows: Vec<KvPair>,
    deadlines: &HashMap<Bytes, u64>,
    listing: Listing,
) -> Result<(), Failure> {
    let hex_key = |key: &Bytes| format!("0x{}", hex::encode(key));
    match format {
        Format::Json if listing.keys_only => {
            let keys = rows.iter().map(|(key, _)| Key {
                key: std::str::from_utf8(key).ok(),
                key_hex: hex::encode(key),
            });
            print_fields(Format::Json, &keys.collect::<Vec<_>>())
        }
        // One key per line, in the form that other commands accept. A script gets no tuples, whose quotes and spaces
        // it may not preserve.
        Format::Table if listing.keys_only => {
            let spell = if std::io::stdout().is_terminal() { as_typed } else { as_argument };
            rows.iter().try_for_each(|(key, _)| {
                line(if listing.hex { hex_key(key) } else { spell(key) }.as_bytes())
            })
        }
        Format::Table if listing.hex => {
            let mut cells = table(["KEY", "VALUE"]);
            cells.add_rows(rows.iter().map(|(key, value)| [hex_key(key), hex::encode(value)]));
            line(output::render(&cells).as_bytes())
        }
        _ => {
            let pair = |row: KvPair| {
                let deadline_ms = deadlines.get(&row.0).copied();
                Pair::new(row).expiring(deadline_ms)
            };
            print(format, &rows.into_iter().map(pair).collect(), pairs_table)
        }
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
    let message = format!("key {} does not exist", tuple_text::Readable(key));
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
