//! Raw values with a TTL. Each key belongs to one worker, which checks its own reads: a long-lived value must be
//! present, and a value that has certainly expired must be absent.
//!
//! Nodes decide expiry by their wall clocks and by the timestamps that they have received. Both may be far off.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Worker, insist};
use crate::env::clock::right_ms;
use crate::recorder::now;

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
pub(crate) struct Judged {
    /// Number of key reads checked.
    pub(crate) answers: u64,
    /// The violations found.
    pub(crate) wrong: Vec<String>,
}

/// A key with a TTL, and its value.
pub(super) struct Mortal {
    key: Bytes,
    value: Bytes,
    /// The true time from which no node may return it, Unix milliseconds; `None` if it outlasts the run.
    gone_ms: Option<u64>,
}

impl Mortal {
    /// The violation, if any, in the result of a read that began at `asked_ms`.
    fn flaw(&self, found: Option<&Bytes>, asked_ms: u64) -> Option<String> {
        let is_gone = self.gone_ms.is_some_and(|gone_ms| asked_ms >= gone_ms);
        let what = match found {
            Some(found) if *found != self.value => {
                format!("holds {}, which was overwritten", found.escape_ascii())
            }
            Some(_) if is_gone => "is present after its TTL expired".to_owned(),
            None if self.gone_ms.is_none() => "is missing before its TTL expired".to_owned(),
            _ => return None,
        };
        Some(format!("{} {what}", self.key.escape_ascii()))
    }
}

/// Writes one key, or reads them all.
pub(super) async fn once(worker: &mut Worker) -> bool {
    match worker.mortals.is_empty() || worker.random.chance(15) {
        true => write(worker).await,
        false => read(worker).await,
    }
}

async fn write(worker: &mut Worker) -> bool {
    let unique = worker.unique();
    let at = worker.random.below(KEYS) as usize;
    // If the write fails, the key is not used again, because the write may still take effect much later.
    let key = match at < worker.mortals.len() {
        true => worker.mortals.swap_remove(at).key,
        false => Bytes::from(format!("mortal{unique}")),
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
    let gone_ms = if is_short { Some(gone_ms(worker).await) } else { None };
    worker.mortals.push(Mortal { key, value, gone_ms });
    true
}

/// The time from which no node may return a value that was just written with the TTL [`SHORT`].
async fn gone_ms(worker: &Worker) -> u64 {
    // This timestamp exceeds every one that the writing node can have received.
    let Ok(newest) = worker.client.timestamp().await else { return u64::MAX };
    let off_ms = worker.shared.wall_off_max_ms;
    let written_ms = newest.physical_ms().max(right_ms(now()) + off_ms);
    written_ms + SHORT.as_millis() as u64 + off_ms + SLACK_MS
}

/// Checks that timestamps which are far ahead of the clock still advance, because locks expire by them.
pub(super) async fn check_timestamps_advance(worker: &Worker) {
    let physical_ms =
        async || insist(&worker.shared, || worker.client.timestamp()).await.physical_ms();
    let first_ms = physical_ms().await;
    if first_ms < right_ms(now()) + AHEAD_MS {
        return;
    }
    tokio::time::sleep(WATCHED).await;
    let advanced_ms = physical_ms().await.saturating_sub(first_ms);
    if advanced_ms < WATCHED.as_millis() as u64 / 4 {
        let what = format!("timestamps advanced by {advanced_ms} ms in {WATCHED:?}");
        worker.shared.judged.lock().wrong.push(what);
    }
}

async fn read(worker: &mut Worker) -> bool {
    let asked_ms = right_ms(now());
    let keys: Vec<Bytes> = worker.mortals.iter().map(|mortal| mortal.key.clone()).collect();
    let result = worker.client.raw().batch_get(keys).await;
    worker.shared.recorder.note(&format!("{:?} {result:?}", now()));
    let rows: BTreeMap<Bytes, Bytes> = match result {
        Ok(rows) => rows.into_iter().collect(),
        Err(error) => {
            worker.shared.failed(&error);
            return false;
        }
    };
    let mut judged = worker.shared.judged.lock();
    judged.answers += worker.mortals.len() as u64;
    worker.mortals.retain(|mortal| {
        let flaw = mortal.flaw(rows.get(&mortal.key), asked_ms);
        let is_right = flaw.is_none();
        judged.wrong.extend(flaw);
        is_right
    });
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certain_is_judged() {
        let key = Bytes::from("k");
        let (written, other) = (Bytes::from("1"), Bytes::from("0"));
        let mortal = |gone_ms| Mortal { key: key.clone(), value: written.clone(), gone_ms };
        let flaw = |gone_ms, found, asked_ms| mortal(gone_ms).flaw(found, asked_ms).is_some();
        // The value may or may not have expired.
        assert!(!flaw(Some(100), Some(&written), 99) && !flaw(Some(100), None, 99));
        assert!(flaw(Some(100), Some(&written), 100) && !flaw(Some(100), None, 100));
        assert!(!flaw(None, Some(&written), u64::MAX) && flaw(None, None, 0));
        assert!(flaw(None, Some(&other), 0) && flaw(Some(100), Some(&other), 0));
    }
}
