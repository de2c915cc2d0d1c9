//! The `Read` call of a node: keys and scans at one timestamp, as many as fit in one response.
//!
//! Nothing tells the size of a value before it is read. So the call asks all ranges for its keys at once, and gives each
//! a part of one budget, which the store enforces. For scans, and for values that exceed that budget, it asks for few
//! rows first, and then for as many as would fit if they were like those.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::{
    KeyState, Page, ReadRequest, ReadResponse, Row, Scan, Span,
};
use cribwork_types::limits::{
    COORDINATED_BYTES_MAX, COORDINATED_KEYS_MAX, COORDINATED_SCANS_MAX, READ_PAGE_BYTES,
};
use cribwork_types::{FeatureLevel, KeyRange, Timestamp};
use prost::Message;

use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::pages::{Pages, successor};
use crate::routing::request::Effect;
use crate::routing::send::txn_route_key;
use crate::txn::Found;
use crate::txn::read_ts::{check_issued, check_kept, coded};
use crate::validate::{check_at_most, checked_key, checked_span};
use crate::{Client, ClientError, Snapshot};

const WHAT: &str = "read";
/// Keys in the first request under a budget.
const FIRST_KEYS: usize = 1024;
/// What all stores together may send for one such request.
const BUDGET_BYTES: usize = 2 * READ_PAGE_BYTES;
/// Rows in the first request without one, and how many times the rows so far a later one may ask for.
const FIRST_ROWS: usize = 16;
/// Most ranges that are asked for keys at once without a budget. Each may send a response of the largest size.
const RANGES_AT_ONCE: usize = 4;
/// What a row counts with, besides its key and value.
const ROW_BYTES: usize = 16;
/// After this time, the scans end at the next range, so that the caller's timeout need not grow with their spans.
const SCAN_TIME: Duration = Duration::from_secs(1);

/// Returns the response, and the bytes of the values that the stores have sent for it. `level` is the cluster's.
pub async fn read(
    client: &Client,
    request: ReadRequest,
    level: FeatureLevel,
) -> Result<(ReadResponse, usize), ClientError> {
    let core = client.core();
    check_at_most(WHAT, request.encoded_len(), COORDINATED_BYTES_MAX, "bytes")?;
    check_at_most(WHAT, request.keys.len(), COORDINATED_KEYS_MAX, "keys")?;
    check_at_most(WHAT, request.scans.len(), COORDINATED_SCANS_MAX, "scans")?;
    request.keys.iter().try_for_each(|key| checked_key(key.clone()).map(drop))?;
    let spans =
        request.scans.iter().map(|scan| checked_span(scan.span.clone().unwrap_or_default()));
    let spans: Vec<KeyRange> = spans.collect::<Result<_, _>>()?;
    let mut call = core.call(WHAT, Effect::Read);
    let mut ts = Timestamp(request.read_ts);
    if ts == Timestamp::ZERO {
        ts = core.timestamp(&call).await?;
    } else {
        check_issued(ts, core.timestamp_from(&call, ts).await?)?;
        check_kept(core, &mut call, ts).await?;
    }
    let snapshot = Snapshot::new(core.clone(), ts);
    let scans_until = core.runtime.now() + SCAN_TIME;
    let mut reader =
        Reader { core, snapshot, call, room: Room::default(), fetched: 0, scans_until };
    let keys = reader.keys(&request.keys, level).await.map_err(coded)?;
    let mut pages = Vec::new();
    for (scan, span) in request.scans.iter().zip(spans) {
        if reader.room.is_full || (!pages.is_empty() && reader.is_late()) {
            break;
        }
        pages.push(Box::pin(reader.scan(scan, span)).await.map_err(coded)?);
    }
    Ok((
        ReadResponse { read_ts: ts.get(), keys, pages, keyspace_prefix: Bytes::new() },
        reader.fetched,
    ))
}

/// What the response holds so far.
#[derive(Default)]
struct Room {
    rows: usize,
    bytes: usize,
    /// A row did not fit.
    is_full: bool,
}

impl Room {
    /// How many rows to ask for.
    fn wanted(&self) -> usize {
        let row = self.bytes.checked_div(self.rows);
        row.map_or(FIRST_ROWS, |row| {
            (READ_PAGE_BYTES.saturating_sub(self.bytes) / row + 1).min(FIRST_ROWS * self.rows)
        })
    }

    /// Counts a row, if it fits.
    fn take(&mut self, key: &[u8], value: &[u8]) -> bool {
        let bytes = self.bytes + ROW_BYTES + key.len() + value.len();
        self.is_full |= self.rows > 0 && bytes > READ_PAGE_BYTES;
        if !self.is_full {
            self.rows += 1;
            self.bytes = bytes;
        }
        !self.is_full
    }
}

struct Reader<'c> {
    core: &'c Core,
    snapshot: Snapshot,
    call: Call,
    room: Room,
    /// The bytes of all values that were read, also those that did not fit.
    fetched: usize,
    /// On the runtime's clock.
    scans_until: Duration,
}

impl Reader<'_> {
    fn is_late(&self) -> bool {
        self.core.runtime.now() >= self.scans_until
    }

    /// The states of the first of `keys`.
    async fn keys(
        &mut self,
        keys: &[Bytes],
        level: FeatureLevel,
    ) -> Result<Vec<KeyState>, ClientError> {
        let mut states = Vec::with_capacity(keys.len().min(FIRST_KEYS));
        // An older store would ignore the budget.
        let mut has_budget = level >= FeatureLevel::ONE_ROUND;
        let mut most = usize::MAX;
        while states.len() < keys.len() && !self.room.is_full {
            let left = &keys[states.len()..];
            let count =
                if has_budget && states.is_empty() { FIRST_KEYS } else { self.room.wanted() };
            let wanted = &left[..left.len().min(count).min(most)];
            let (asked, bytes_per_key) = match has_budget {
                true => (wanted, (BUDGET_BYTES / wanted.len()) as u32),
                false => (self.in_few_ranges(wanted).await?, 0),
            };
            let found = match self.snapshot.versions(&mut self.call, asked, bytes_per_key).await {
                Err(error) if error.is_response_too_large() && asked.len() > 1 => {
                    most = asked.len().div_ceil(4);
                    continue;
                }
                found => found?,
            };
            has_budget &= found.skipped.is_empty();
            self.take_states(asked, &found, &mut states);
        }
        Ok(states)
    }

    /// Adds the states of the first of `keys`, as far as they were read and fit.
    fn take_states(&mut self, keys: &[Bytes], found: &Found, states: &mut Vec<KeyState>) {
        let rows = &found.rows;
        self.fetched += rows.iter().map(|row| row.value.len()).sum::<usize>();
        for key in keys.iter().take_while(|key| !found.skipped.contains(*key)) {
            let row = rows.binary_search_by(|row| row.key.cmp(key)).ok().map(|at| &rows[at]);
            if !self.room.take(key, row.map_or(&[], |row| &row.value)) {
                return;
            }
            let (value, version) = row.map(|row| (row.value.clone(), row.commit_ts)).unzip();
            let deadline_ms = row.map_or(0, |row| row.deadline_ms);
            states.push(KeyState {
                key: key.clone(),
                value,
                version: version.unwrap_or(0),
                deadline_ms,
            });
        }
    }

    /// The first of `keys`, as far as they lie in [`RANGES_AT_ONCE`] ranges.
    async fn in_few_ranges<'k>(&mut self, keys: &'k [Bytes]) -> Result<&'k [Bytes], ClientError> {
        let mut ranges = Vec::new();
        for (at, key) in keys.iter().enumerate().filter(|_| keys.len() > RANGES_AT_ONCE) {
            let range = self.core.route(&mut self.call, &txn_route_key(key)).await?.descriptor.id;
            if !ranges.contains(&range) {
                ranges.push(range);
            }
            if ranges.len() > RANGES_AT_ONCE {
                return Ok(&keys[..at]);
            }
        }
        Ok(keys)
    }

    async fn scan(&mut self, scan: &Scan, span: KeyRange) -> Result<Page, ClientError> {
        let limit = if scan.limit == 0 { usize::MAX } else { scan.limit as usize };
        let mut pages = Pages::new(span, scan.reverse);
        let mut rows = Vec::new();
        pages.keys_only = scan.keys_only;
        let rest_of = |it: KeyRange| Span { start: it.start, end: it.end };
        while let Some(before) = pages.rest().cloned() {
            let wanted = self.room.wanted().min(limit - rows.len()) as u32;
            let found =
                self.snapshot.page(&mut self.call, &mut pages, wanted, &KeyRange::all()).await?;
            self.fetched += found.iter().map(|(_, value)| value.len()).sum::<usize>();
            for (key, value) in found {
                if !self.room.take(&key, &value) {
                    let rest = match scan.reverse {
                        false => KeyRange { start: key, ..before },
                        true => KeyRange { end: successor(&key), ..before },
                    };
                    return Ok(Page { rows, rest: Some(rest_of(rest)) });
                }
                rows.push(Row { deadline_ms: pages.deadline_ms(&key), key, value });
            }
            if rows.len() >= limit || self.is_late() {
                break;
            }
        }
        Ok(Page { rows, rest: pages.rest().cloned().map(rest_of) })
    }
}
