//! One pass over both clusters. It compares each page of the source with the same keys of the target, so it may start
//! anywhere, and may be repeated.

use bytes::Bytes;
use cribwork_types::{KeyRange, tuple_text};
use futures::{Stream, TryStreamExt, stream};

use super::side::{Rows, Side, bytes_of};
use crate::TransferError;

const PAGES_IN_FLIGHT_MAX: usize = 4;

/// What a pass does about a difference.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    /// Makes the target equal.
    Write,
    /// Fails.
    Compare,
    /// Only counts it.
    Count,
}

/// One finished page. All keys before it are finished too.
#[derive(Default)]
pub(super) struct Step {
    /// Where the next page starts; `None` after the last.
    pub(super) next: Option<Bytes>,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) written: u64,
    pub(super) deleted: u64,
    /// The written keys that the target had with another value or TTL.
    pub(super) changed: u64,
    /// The keys that have a deadline in the source.
    pub(super) deadlines: u64,
}

/// The first key after `rows`.
fn after(rows: &Rows) -> Option<Bytes> {
    rows.last_key_value().map(|(key, _)| [&key[..], &[0]].concat().into())
}

pub(super) fn pass(
    source: &Side,
    target: &Side,
    span: KeyRange,
    mode: Mode,
) -> impl Stream<Item = Result<Step, TransferError>> {
    let pages = stream::try_unfold(Some(span), move |rest| async move {
        let Some(rest) = rest else { return Ok::<_, TransferError>(None) };
        let rows = source.page(&rest).await?;
        // The last page is empty, and covers the keys that only the target has after the source's last.
        let covered = KeyRange { start: rest.start, end: after(&rows).unwrap_or(rest.end.clone()) };
        let rest = after(&rows).map(|start| KeyRange { start, end: rest.end });
        Ok(Some(((covered, rows), rest)))
    });
    pages
        .map_ok(move |(span, rows)| step(target, span, rows, mode))
        .try_buffered(PAGES_IN_FLIGHT_MAX)
}

/// `wanted` is all that the source has in `span`.
async fn step(
    target: &Side,
    mut span: KeyRange,
    mut wanted: Rows,
    mode: Mode,
) -> Result<Step, TransferError> {
    let (keys, bytes) = (wanted.len() as u64, bytes_of(&wanted) as u64);
    let deadlines = wanted.values().filter(|it| it.has_deadline).count() as u64;
    let mut step = Step { next: after(&wanted), keys, bytes, deadlines, ..Step::default() };
    while !span.is_empty() {
        let found = target.page(&span).await?;
        let Some(next) = after(&found) else { break };
        let mut extra = Rows::new();
        for (key, entry) in found {
            match (wanted.get(&key).map(|it| it.equals(&entry)), mode) {
                (Some(true), _) => _ = wanted.remove(&key),
                (Some(false), Mode::Write | Mode::Count) => step.changed += 1,
                (Some(false), Mode::Compare) => {
                    return Err(differs(&key, "has another value or TTL in the target"));
                }
                (None, _) => _ = extra.insert(key, entry),
            }
        }
        match mode {
            Mode::Write => target.write(&Rows::new(), &extra).await?,
            Mode::Compare => expect_expiring(target, &extra, "is only in the target")?,
            Mode::Count => {}
        }
        (span.start, step.deleted) = (next, step.deleted + extra.len() as u64);
    }
    match mode {
        Mode::Write => target.write(&wanted, &Rows::new()).await?,
        Mode::Compare => expect_expiring(target, &wanted, "is missing in the target")?,
        Mode::Count => {}
    }
    Ok(Step { written: wanted.len() as u64, ..step })
}

/// Fails unless their expiry explains why only one cluster has `rows`.
fn expect_expiring(target: &Side, rows: &Rows, what: &str) -> Result<(), TransferError> {
    let now = target.client.now();
    rows.iter()
        .find(|(_, it)| !it.is_expiring(now))
        .map_or(Ok(()), |(key, _)| Err(differs(key, what)))
}

fn differs(key: &[u8], what: &str) -> TransferError {
    let hint = "stop the applications that write these keys, and run the command with --replace, which writes only the differences";
    let key = tuple_text::format(key).unwrap_or_else(|| format!("0x{}", hex::encode(key)));
    TransferError::new("CW-TIKV-DIFFERS", format!("the key {key} {what}"), hint)
}
