//! `keys`: a read-only page of the keys that the viewer may read. `keys/value`: one of their values.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Client, ClientError, KvPair};
use cribwork_types::tuple_text;
use cribwork_types::{KeyRange, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Answer, Meta, shown};
use super::params::{Key, KeySpace, checked_limit};
use crate::api::sources::{Cluster, DataReader, granted, read_failure};
use crate::error::ApiError;
use crate::extract::Query;
use crate::shapes::{Id, as_argument, hex, only_key, with_prefix};
use crate::viewer::Viewer;

const PAGE_DEFAULT: usize = 50;
const PAGE_MAX: usize = 200;
/// A page ends early after this many ranges of one grant, or after this time, so that browsing stays cheap.
const PAGE_RANGES_MAX: u32 = 64;
const PAGE_TIME_MAX: Duration = Duration::from_secs(2);
/// How much of a value is sent in a page of keys, and on its own.
const VALUE_BYTES_MAX: usize = 256;
const PART_BYTES_MAX: usize = 128 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KeysQuery {
    space: KeySpace,
    prefix: Key,
    start: Key,
    limit: Option<usize>,
}

pub(crate) async fn list(
    cluster: Cluster,
    viewer: Viewer,
    Query(query): Query<KeysQuery>,
) -> Answer {
    let limit = checked_limit(query.limit.unwrap_or(PAGE_DEFAULT), PAGE_MAX)?;
    let space = query.space;
    let spans = granted(&viewer, "/api/v1/keys", space.of_rights(), with_prefix(query.prefix.0))?;
    let reader = DataReader::open(&cluster, &viewer).await?;
    let ts = now(&reader.client, space).await?;
    let deadline = reader.client.now() + PAGE_TIME_MAX;
    let mut page = Page { reader, space, ts, limit, deadline, pairs: Vec::new() };
    let (rest, mut next) = (KeyRange::new(query.start.0, Bytes::new()), None);
    let spans = spans.into_iter().map(|span| span.intersection(&rest)).filter(|it| !it.is_empty());
    for (done, span) in spans.collect::<Vec<_>>().into_iter().enumerate() {
        next = match done > 0 && page.reader.client.now() > deadline {
            true => Some(span.start),
            false => page.fill(span).await.map_err(read_failure)?,
        };
        if next.is_some() {
            break;
        }
    }
    let (next, ts) = (next.map(|key| as_argument(&key)), ts.map(|ts| Id(ts.get())));
    Meta::new(&cluster).with(json!({ "pairs": page.pairs, "next": next, "ts": ts }))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ValueQuery {
    space: KeySpace,
    key: Key,
    offset: usize,
}

pub(crate) async fn value(
    cluster: Cluster,
    viewer: Viewer,
    Query(query): Query<ValueQuery>,
) -> Answer {
    let ValueQuery { space, key: Key(key), offset } = query;
    if key.is_empty() {
        return Err(ApiError::invalid(
            "the key is missing",
            "give it as text, a tuple, or 0x and hex",
        ));
    }
    granted(&viewer, "/api/v1/keys/value", space.of_rights(), only_key(&key))?;
    let reader = DataReader::open(&cluster, &viewer).await?;
    let ts = now(&reader.client, space).await?;
    let value = get(&reader.client, ts, key.clone()).await.map_err(read_failure)?;
    reader.charge(value.as_ref().map_or(0, Bytes::len));
    let value = value
        .ok_or_else(|| ApiError::not_found("the key does not exist", "it may have been deleted"))?;
    let offset = offset.min(value.len());
    let part = head(&value[offset..], PART_BYTES_MAX);
    let lines: Vec<String> = part.split(|byte| *byte == b'\n').map(shown).collect();
    Meta::new(&cluster).with(json!({
        "key": shown(&key),
        "key_tuple": tuple_text::format(&key),
        "lines": lines,
        "value_hex": hex(part),
        "value_bytes": value.len(),
        "offset": offset,
        "next": Some(offset + part.len()).filter(|next| *next < value.len()),
    }))
}

/// A timestamp to read at; `None` for raw keys.
async fn now(client: &Client, space: KeySpace) -> Result<Option<Timestamp>, ApiError> {
    match space {
        KeySpace::Txn => client.timestamp().await.map(Some).map_err(read_failure),
        KeySpace::Raw => Ok(None),
    }
}

async fn get(
    client: &Client,
    ts: Option<Timestamp>,
    key: Bytes,
) -> Result<Option<Bytes>, ClientError> {
    match ts {
        Some(ts) => client.snapshot(ts).get(key).await,
        None => client.raw().get(key).await,
    }
}

struct Page {
    reader: DataReader,
    space: KeySpace,
    /// `None` for raw keys.
    ts: Option<Timestamp>,
    limit: usize,
    deadline: Duration,
    pairs: Vec<Value>,
}

impl Page {
    /// Adds the pairs of `span`. If the page ends inside it, returns the start of the next page.
    ///
    /// Values are read one at a time, because a scan could return many megabytes of them at once.
    async fn fill(&mut self, mut span: KeyRange) -> Result<Option<Bytes>, ClientError> {
        let client = &self.reader.client;
        let cut = cut_of(client, self.space, &span).await?;
        span.end = cut.clone().unwrap_or(span.end);
        self.reader.charge(0);
        while let Some(keys) = first_keys(client, self.ts, span.clone(), self.limit + 1).await? {
            for (key, _) in keys {
                let is_late = !self.pairs.is_empty() && client.now() > self.deadline;
                if self.pairs.len() == self.limit || is_late {
                    return Ok(Some(key));
                }
                let value = get(client, self.ts, key.clone()).await?;
                // A raw key may have been deleted since the scan.
                if let Some(value) = value {
                    self.reader.charge(value.len());
                    self.pairs.push(pair(&key, &value));
                }
                span.start = only_key(&key).end;
            }
        }
        Ok(cut)
    }
}

/// The key at which `span` has crossed [`PAGE_RANGES_MAX`] ranges, if it does.
async fn cut_of(
    client: &Client,
    space: KeySpace,
    span: &KeyRange,
) -> Result<Option<Bytes>, ClientError> {
    let routed = KeyRange::new(space.route_key(&span.start), space.route_key(&span.end));
    let ranges = client.ranges(routed, PAGE_RANGES_MAX + 1).await?;
    let beyond = ranges.get(PAGE_RANGES_MAX as usize);
    let cut = beyond.map(|it| space.user_key(&it.range.span.start));
    Ok(cut.filter(|key| *key > span.start && span.contains(key)))
}

/// Up to `rows` of the first keys in `span`, without values; `None` if it has none.
async fn first_keys(
    client: &Client,
    ts: Option<Timestamp>,
    span: KeyRange,
    rows: usize,
) -> Result<Option<Vec<KvPair>>, ClientError> {
    let rows = rows as u32;
    match ts {
        Some(ts) => client.snapshot(ts).scan_pages(span).keys_only().page_rows(rows).next().await,
        None => client.raw().scan_pages(span).keys_only().page_rows(rows).next().await,
    }
}

/// The start of `value`, in at most `bytes_max` bytes.
fn head(value: &[u8], bytes_max: usize) -> &[u8] {
    let head = &value[..value.len().min(bytes_max)];
    // A cut inside a character would make text look like binary data.
    if head.len() < value.len()
        && let Err(error) = std::str::from_utf8(head)
        && error.error_len().is_none()
    {
        return &head[..error.valid_up_to()];
    }
    head
}

fn pair(key: &[u8], value: &[u8]) -> Value {
    let head = head(value, VALUE_BYTES_MAX);
    json!({
        "key": shown(key),
        "key_hex": hex(key),
        "key_tuple": tuple_text::format(key),
        "value": shown(head),
        "value_hex": hex(head),
        "value_bytes": value.len(),
        "truncated": head.len() < value.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_is_cut_between_characters() {
        let long = pair(b"k", "€".repeat(100).as_bytes());
        assert_eq!(long["value"], "€".repeat(85));
        assert_eq!((&long["value_bytes"], &long["truncated"]), (&json!(300), &json!(true)));
        assert_eq!(pair(b"k", b"a\xe2")["value"], r"a\xe2");
    }
}
