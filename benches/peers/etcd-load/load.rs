//! The closed loop of puts and gets.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_peers::etcd::{self, Client, TXN_OPERATIONS_MAX, connect};
use cribwork_peers::tally::{Summary, Tally};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::{Gets, Options};

/// Pause after a failed request, so that a member that refuses at once is not flooded.
const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// Bytes in one request of `--fill`. etcd accepts 1.5 MiB by default.
const FILL_BYTES_MAX: usize = 1 << 20;

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    summary: Summary,
    /// Gets that found a value.
    found: u64,
}

/// Runs the load and waits for its end. Requests in flight at the end count if they succeed; the rate
/// is over the time until the last one is answered.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Report> {
    let leader = etcd::find_leader(&options.endpoints).await?;
    eprintln!("etcd-load: leader {leader}");
    let to_leader = connect(std::slice::from_ref(&leader), options.connections).await?;
    let for_gets = match options.gets {
        Gets::Leader => to_leader.clone(),
        Gets::All => connect(&options.endpoints, options.connections).await?,
    };
    if options.fill {
        fill(to_leader[0].clone(), &Plan::new(options)).await?;
    }
    let start = Instant::now();
    let mut workers = JoinSet::new();
    for index in 0..options.workers {
        let worker = Worker {
            put: to_leader[index as usize % to_leader.len()].clone(),
            get: for_gets[index as usize % for_gets.len()].clone(),
            // A random seed, so that a repeated run does not write the same keys in the same order.
            rng: rand::make_rng(),
            until: start + options.duration,
            tally: Tally::default(),
        };
        let plan = Plan::new(options);
        workers.spawn(worker.run(plan));
    }
    let total = Tally::collect(workers).await?;
    Ok(Report { summary: total.summary(start.elapsed()), found: total.found })
}

async fn fill(mut client: Client, plan: &Plan) -> anyhow::Result<()> {
    let mut rng: SmallRng = rand::make_rng();
    let per_request =
        (FILL_BYTES_MAX / (plan.key_size + plan.value_size)).clamp(1, TXN_OPERATIONS_MAX);
    for first in (0..plan.keys).step_by(per_request) {
        let pair = |number| {
            let mut value = vec![0; plan.value_size];
            rng.fill_bytes(&mut value);
            (plan.key(number), Bytes::from(value))
        };
        let pairs: Vec<_> = (first..plan.keys).take(per_request).map(pair).collect();
        client.put_if_unchanged(&[], &pairs).await?;
    }
    Ok(())
}

/// What every worker needs to know of the options.
struct Plan {
    read_percent: u8,
    key_size: usize,
    value_size: usize,
    keys: u64,
}

impl Plan {
    fn new(options: &Options) -> Plan {
        Plan {
            read_percent: options.read_percent,
            key_size: usize::from(options.key_size),
            value_size: options.value_size as usize,
            keys: options.keys,
        }
    }

    /// Exactly `key_size` bytes: the lowest digits if the number has more.
    fn key(&self, number: u64) -> Bytes {
        let digits = format!("{number:0>width$}", width = self.key_size);
        Bytes::copy_from_slice(&digits.as_bytes()[digits.len() - self.key_size..])
    }
}

struct Worker {
    put: Client,
    get: Client,
    rng: SmallRng,
    until: Instant,
    tally: Tally,
}

impl Worker {
    async fn run(mut self, plan: Plan) -> anyhow::Result<Tally> {
        let mut value = vec![0; plan.value_size];
        loop {
            let key = plan.key(self.rng.random_range(0..plan.keys));
            let is_get = self.rng.random_range(0..100) < plan.read_percent;
            if !is_get {
                self.rng.fill_bytes(&mut value);
            }
            let begin = Instant::now();
            if begin >= self.until {
                return Ok(self.tally);
            }
            let outcome = if is_get {
                self.get.get(key).await
            } else {
                self.put.put(key, Bytes::copy_from_slice(&value)).await.map(|()| false)
            };
            match outcome {
                Ok(found) => {
                    self.tally.record(begin.elapsed());
                    self.tally.found += u64::from(found);
                }
                Err(_) => {
                    self.tally.errors += 1;
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_size_asked_for() {
        let plan = |key_size| Plan { read_percent: 0, key_size, value_size: 0, keys: 1 };
        assert_eq!(plan(16).key(42), "0000000000000042");
        assert_eq!(plan(2).key(1234), "34");
    }
}
