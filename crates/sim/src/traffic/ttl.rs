//! Raw values with a TTL. Each key belongs to one worker, which checks its own reads: a long-lived value must be
//! present, and a value that has certainly expired must be absent.
//!
//! Nodes decide expiry by their wall clocks and by the timestamps that they have received. Both may be far off.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Worker, retry};
use crate::env::clock::true_wall_ms;
use crate::keys::prefixed;
use crate::recorder::now;
use crate::report::Found;

/// Keys that a worker owns at a time.
const KEYS: u64 = 4;
/// A TTL that expires within most runs.
const SHORT: Duration = Duration::from_secs(1);
/// A TTL that outlasts every run.
const LONG: Duration = Duration::from_secs(24 * 60 * 60);
/// Host clocks can be one step apart, and are read in whole milliseconds.
const SLACK_MS: u64 = 10;
/// Only wrong clocks push timestamps further ahead than this, milliseconds.
const AHEAD_MS: u64 = 60_000;
/// How long such timestamps are observed. The placement leader may change in that time.
const WATCHED: Duration = Duration::from_secs(4);

/// The results of the expiry check.
#[derive(Default)]
pub(crate) struct ExpiryResults {
    /// Number of key reads checked.
    pub(crate) reads: u64,
    /// The violations found.
    wrong: Vec<String>,
}

impl ExpiryResults {
    /// The violations so far.
    pub(crate) fn violations(&self) -> Vec<Found> {
        self.wrong.iter().cloned().map(|what| Found { checker: "expiry".into(), what }).collect()
    }
}

/// A key with a TTL, and its value.
pub(super) struct TtlEntry {
    key: Bytes,
    value: Bytes,
    /// The true time from which no node may return it, Unix milliseconds; `None` if it outlasts the run.
    expired_ms: Option<u64>,
}

impl TtlEntry {
    /// The violation, if any, in the result of a read that began at `asked_ms`.
    fn violation(&self, found: Option<&Bytes>, read_ms: u64) -> Option<String> {
        let is_expired = self.expired_ms.is_some_and(|expired_ms| read_ms >= expired_ms);
        let what = match found {
            Some(found) if *found != self.value => {
                format!("holds {}, which was overwritten", found.escape_ascii())
            }
            Some(_) if is_expired => "is present after its TTL expired".to_owned(),
            None if self.expired_ms.is_none() => "is missing before its TTL expired".to_owned(),
            _ => return None,
        };
        Some(format!("{} {what}", self.key.escape_ascii()))
    }
}

/// Writes one key, or reads them all.
pub(super) async fn once(worker: &mut Worker) -> bool {
    match worker.ttl_entries.is_empty() || worker.random.chance(15) {
        true => write(worker).await,
        false => read(worker).await,
    }
}

async fn write(worker: &mut Worker) -> bool {
    let unique = worker.unique();
    let at = worker.random.below(KEYS) as usize;
    // If the write fails, the key is not used again, because the write may still take effect much later.
    let key = match at < worker.ttl_entries.len() {
        true => worker.ttl_entries.swap_remove(at).key,
        false => prefixed(&format!("mortal{unique}")),
    };
    let value = Bytes::from(unique.to_string());
    let is_short = worker.random.chance(60);
    let ttl = if is_short { SHORT } else { LONG };
    let raw = worker.client.raw();
    let result = raw.put_with_ttl(key.clone(), value.clone(), ttl).await;
    worker.shared.recorder.note(&format!("{:?} {key:?} {result:?}", now()));
    if let Err(error) = result {
        worker.shared.failed(&error);
        return false;
    }
    let expired_ms = if is_short { Some(expired_ms(worker).await) } else { None };
    worker.ttl_entries.push(TtlEntry { key, value, expired_ms });
    true
}

/// The time from which no node may return a value that was just written with the TTL [`SHORT`].
async fn expired_ms(worker: &Worker) -> u64 {
    // This timestamp exceeds every one that the writing node can have received.
    let Ok(newest) = worker.client.timestamp().await else { return u64::MAX };
    let off_ms = worker.shared.wall_off_max_ms;
    let written_ms = newest.physical_ms().max(true_wall_ms(now()) + off_ms);
    written_ms + SHORT.as_millis() as u64 + off_ms + SLACK_MS
}

/// Checks that timestamps which are far ahead of the clock still advance, because locks expire by them.
pub(super) async fn check_timestamps_advance(worker: &Worker) {
    let physical_ms =
        async || retry(&worker.shared, || worker.client.timestamp()).await.physical_ms();
    let first_ms = physical_ms().await;
    if first_ms < true_wall_ms(now()) + AHEAD_MS {
        return;
    }
    tokio::time::sleep(WATCHED).await;
    let advanced_ms = physical_ms().await.saturating_sub(first_ms);
    if advanced_ms < WATCHED.as_millis() as u64 / 4 {
        let what = format!("timestamps advanced by {advanced_ms} ms in {WATCHED:?}");
        worker.shared.expiry.lock().wrong.push(what);
    }
}

async fn read(worker: &mut Worker) -> bool {
    let read_ms = true_wall_ms(now());
    let keys: Vec<Bytes> = worker.ttl_entries.iter().map(|entry| entry.key.clone()).collect();
    let result = worker.client.raw().batch_get(keys).await;
    worker.shared.recorder.note(&format!("{:?} {result:?}", now()));
    let rows: BTreeMap<Bytes, Bytes> = match result {
        Ok(rows) => rows.into_iter().collect(),
        Err(error) => {
            worker.shared.failed(&error);
            return false;
        }
    };
    let mut expiry = worker.shared.expiry.lock();
    expiry.reads += worker.ttl_entries.len() as u64;
    worker.ttl_entries.retain(|entry| {
        let violation = entry.violation(rows.get(&entry.key), read_ms);
        let is_right = violation.is_none();
        expiry.wrong.extend(violation);
        is_right
    });
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_expiry_errors_are_reported() {
        let key = Bytes::from("k");
        let (written, other) = (Bytes::from("1"), Bytes::from("0"));
        let entry = |expired_ms| TtlEntry { key: key.clone(), value: written.clone(), expired_ms };
        let violation =
            |expired_ms, found, read_ms| entry(expired_ms).violation(found, read_ms).is_some();
        // The value may or may not have expired.
        assert!(!violation(Some(100), Some(&written), 99) && !violation(Some(100), None, 99));
        assert!(violation(Some(100), Some(&written), 100) && !violation(Some(100), None, 100));
        assert!(!violation(None, Some(&written), u64::MAX) && violation(None, None, 0));
        assert!(violation(None, Some(&other), 0) && violation(Some(100), Some(&other), 0));
    }
}
