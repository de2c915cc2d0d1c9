//! A load of etcd puts through the JSON gateway. Each put has a new key, which is also its value.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context;
use serde_json::{Value, json};

use crate::load::Progress;
use crate::system::http;

/// After this time, a writer gives up a put and sends the next one.
const PUT_LIMIT: Duration = Duration::from_secs(3);
/// The shortest time between the start of a failed put and the next put.
const RETRY_PERIOD: Duration = Duration::from_millis(100);
const READ_LIMIT: Duration = Duration::from_secs(30);
/// A zero byte in Base64. As both bounds of a range, it selects all keys.
const ALL_KEYS: &str = "AA==";

/// The acknowledged puts, in the order of their responses.
type Acknowledged = Vec<(Instant, String)>;

/// Threads that write until this is dropped.
pub(super) struct Writers {
    addresses: Vec<String>,
    begun: Instant,
    acknowledged: Arc<Mutex<Acknowledged>>,
    ended: Arc<AtomicBool>,
}

impl Writers {
    /// Starts `count` writers. Each sends at most one put in a `period`, to the `addresses` in turn, as a load balancer
    /// would.
    pub(super) fn start(
        addresses: Vec<String>,
        count: u32,
        period: Duration,
    ) -> anyhow::Result<Self> {
        let writers = Self {
            addresses,
            begun: Instant::now(),
            acknowledged: Arc::default(),
            ended: Arc::default(),
        };
        for writer in 0..count {
            let addresses = writers.addresses.clone();
            let (acknowledged, ended) = (writers.acknowledged.clone(), writers.ended.clone());
            std::thread::Builder::new().name("etcd".into()).spawn(move || {
                let turns = addresses.iter().cycle().enumerate();
                for (number, address) in turns.take_while(|_| !ended.load(Ordering::Relaxed)) {
                    // Twelve digits are valid Base64, which the gateway expects.
                    let (key, begun) = (format!("{writer:02}{number:010}"), Instant::now());
                    let put =
                        call(address, "kv/put", &json!({"key": key, "value": key}), PUT_LIMIT);
                    if put.is_ok() {
                        lock(&acknowledged).push((Instant::now(), key));
                    }
                    let period = if put.is_ok() { period } else { period.max(RETRY_PERIOD) };
                    std::thread::sleep(period.saturating_sub(begun.elapsed()));
                }
            })?;
        }
        Ok(writers)
    }

    pub(super) fn progress(&self) -> Progress {
        let ops = lock(&self.acknowledged).len() as u64;
        Progress { seconds: self.begun.elapsed().as_secs_f64(), ops }
    }

    /// Ends the load. Returns the longest time without an acknowledged put, from the first one until now.
    pub(super) fn end_load(&self) -> Duration {
        self.ended.store(true, Ordering::Relaxed);
        let mut times: Vec<_> = lock(&self.acknowledged).iter().map(|(at, _)| *at).collect();
        times.push(Instant::now());
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The acknowledged keys that are missing or have another value.
    pub(super) fn lost(&self) -> anyhow::Result<Vec<String>> {
        // Copied before the read, because a last put may still be acknowledged.
        let acknowledged = lock(&self.acknowledged).clone();
        let request = json!({"key": ALL_KEYS, "range_end": ALL_KEYS});
        let response = call(&self.addresses[0], "kv/range", &request, READ_LIMIT)?;
        Ok(missing(acknowledged.into_iter().map(|(_, key)| key), &response))
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// The store that leads the namespace.
pub(super) fn leader(address: &str) -> anyhow::Result<usize> {
    let status = call(address, "maintenance/status", &json!({}), PUT_LIMIT)?;
    Ok(status["leader"].as_str().context("the etcd namespace has no leader")?.parse()?)
}

fn lock(acknowledged: &Mutex<Acknowledged>) -> MutexGuard<'_, Acknowledged> {
    acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
}

fn call(address: &str, method: &str, request: &Value, limit: Duration) -> anyhow::Result<Value> {
    let response = http::post(address, &format!("/v3/{method}"), &request.to_string(), limit)?;
    Ok(serde_json::from_str(&response)?)
}

fn missing(keys: impl Iterator<Item = String>, response: &Value) -> Vec<String> {
    let pairs = response["kvs"].as_array().into_iter().flatten();
    let intact = pairs.filter(|pair| pair["key"] == pair["value"]);
    let stored: HashSet<&str> = intact.filter_map(|pair| pair["key"].as_str()).collect();
    keys.filter(|key| !stored.contains(key.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_key_and_a_wrong_value_are_lost() {
        let keys = || ["a", "b", "c"].map(str::to_owned).into_iter();
        let response = json!({"kvs": [{"key": "a", "value": "a"}, {"key": "b", "value": "x"}]});
        assert_eq!(missing(keys(), &response), ["b", "c"]);
        assert_eq!(missing(keys(), &json!({})).len(), 3);
    }
}
