//! The tasks of a row: the flood's callers, the second user, lease renewals and probes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cribwork_tests::http_get;
use cribwork_types::SplitMix64;
use tokio::time::{sleep, timeout};

use crate::client::{Client, DEADLINE, Failure};
use crate::report::Sample;

/// A call is dropped after this. It exceeds the deadline, so that a client can report its own error first.
pub(crate) const CALL_LIMIT: Duration = Duration::from_millis(2100);
/// The second user starts a call this often, whether or not its earlier calls have ended.
const SECOND_USER_PERIOD: Duration = Duration::from_millis(10);
/// The first pause after a refusal: clientv3's pause between attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(25);
/// The pause between probes, and before a broken stream of renewals opens again.
const PAUSE: Duration = Duration::from_millis(500);
/// The default timeout of a Kubernetes probe.
const PROBE_LIMIT: Duration = Duration::from_secs(1);
const ERROR_KINDS_MAX: usize = 64;
const ERROR_CHARS_MAX: usize = 160;

/// What the tasks have observed.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) successes: AtomicU64,
    pub(crate) expired_leases: AtomicU64,
    pub(crate) failed_probes: AtomicU64,
    pub(crate) errors: Mutex<BTreeMap<String, u64>>,
    /// The second user's calls, in the order of their starts.
    pub(crate) samples: Mutex<Vec<Sample>>,
}

impl Counts {
    /// Errors that differ only in their numbers are of one kind.
    fn add_error(&self, source: &str, Failure(mut text): Failure) {
        text.retain(|it| !it.is_ascii_digit());
        let mut kind = format!("{source}: {text:.ERROR_CHARS_MAX$}");
        let mut errors = self.errors.lock().unwrap();
        if errors.len() >= ERROR_KINDS_MAX && !errors.contains_key(&kind) {
            kind = format!("{source}: other");
        }
        *errors.entry(kind).or_default() += 1;
    }
}

/// Returns the latency of a call that succeeds within the deadline.
async fn timed(call: impl Future<Output = Result<(), Failure>>) -> Result<Duration, Failure> {
    let begun = Instant::now();
    match (timeout(CALL_LIMIT, call).await, begun.elapsed()) {
        (Ok(Ok(())), latency) if latency <= DEADLINE => Ok(latency),
        (Ok(Err(failure)), _) => Err(failure),
        _ => Err(Failure("no response within the deadline".to_owned())),
    }
}

/// Keeps one call in flight until `end`. After a call that fails before its deadline, it backs off exponentially.
pub(crate) async fn caller(
    client: Client,
    counts: Arc<Counts>,
    seed: u64,
    end: Instant,
    backoff_max: Duration,
) {
    let (mut random, mut backoff) = (SplitMix64::new(seed), BACKOFF_MIN);
    while Instant::now() < end {
        let begun = Instant::now();
        let Err(failure) = timed(Box::pin(client.flood(random.next_u64()))).await else {
            counts.successes.fetch_add(1, Ordering::Relaxed);
            backoff = BACKOFF_MIN;
            continue;
        };
        counts.add_error("flood", failure);
        if begun.elapsed() < DEADLINE {
            let percent = 50 + (random.next_u64() % 51) as u32;
            sleep(backoff.min(backoff_max) * percent / 100).await;
            backoff = backoff_max.min(backoff * 2);
        }
    }
}

/// Starts gets and puts in turn, at a fixed rate.
pub(crate) async fn second_user(clients: Vec<Client>, counts: Arc<Counts>) {
    let mut ticks = tokio::time::interval(SECOND_USER_PERIOD);
    for number in 0..usize::MAX {
        ticks.tick().await;
        let (client, counts) = (clients[number % clients.len()].clone(), counts.clone());
        let is_put = number % 2 == 1;
        let sample = Sample { begun: Instant::now(), is_put, latency: DEADLINE };
        counts.samples.lock().unwrap().push(sample);
        tokio::spawn(async move {
            let outcome =
                timed(Box::pin(client.get_or_put(is_put, SplitMix64::mix(number as u64)))).await;
            match outcome {
                Ok(latency) => counts.samples.lock().unwrap()[number].latency = latency,
                Err(failure) => counts.add_error("second user", failure),
            }
        });
    }
}

/// Renews a lease, and counts it if it expires all the same.
pub(crate) async fn renew(client: Client, lease: i64, counts: Arc<Counts>) {
    while let Err(failure) = client.renew_until_expired(lease).await {
        counts.add_error("lease renewal", failure);
        sleep(PAUSE).await;
    }
    counts.expired_leases.fetch_add(1, Ordering::Relaxed);
}

/// Requests `/health` from `address`, over a new connection each time.
pub(crate) async fn probe(source: &'static str, address: String, counts: Arc<Counts>) {
    loop {
        sleep(PAUSE).await;
        let address = address.clone();
        let get = tokio::task::spawn_blocking(move || http_get(&address, "/health"));
        let why = match timeout(PROBE_LIMIT, get).await.map(Result::unwrap) {
            Ok(Ok((200, _))) => continue,
            Ok(Ok((_, why)) | Err(why)) => why,
            Err(_) => "no response within a second".to_owned(),
        };
        counts.failed_probes.fetch_add(1, Ordering::Relaxed);
        counts.add_error(source, Failure(why.trim().to_owned()));
    }
}
