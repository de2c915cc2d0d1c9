//! Raw rows under the run's prefix, in batches, scans and range deletions. Each worker has keys of its own, and compares
//! every read with its `model`. It sends each call through our client, which routes by the true bounds, or through the
//! model of client-go, which is shown other bounds.

mod model;

use std::sync::Arc;

use bytes::Bytes;
use cribwork_client::KvPair;
use cribwork_types::KeyRange;

use self::model::Model;
use super::{Worker, go, raw};
use crate::client_go::GoClient;
use crate::keys::{numbered, prefixed};

/// The first client number of these workers. A raw client shares no cache with a transactional one.
const FIRST_CLIENT: usize = 400;
/// The positions over which a worker spreads its keys.
const POSITIONS: u64 = 24;
/// With more rows than this, a worker deletes some. Together they exceed the split size of `small-ranges`.
const ROWS_MAX: usize = 48;
const VALUE_BYTES: usize = 120;
const LIMITS: [u32; 4] = [3, 10, 2000, 2000];

pub(super) async fn run(worker: Worker) {
    let go = go::connect(&worker.shared, FIRST_CLIENT + worker.process as usize, None).await;
    let name = format!("rows{:03}", worker.process);
    let model =
        Model::new(KeyRange::new(prefixed(&format!("{name}/")), prefixed(&format!("{name}0"))));
    let mut rows = Rows { go, name, generation: 0, model };
    worker.run(async move |worker: &mut Worker| rows.once(worker).await).await;
}

struct Rows {
    go: Arc<GoClient>,
    name: String,
    /// A failed range deletion may take effect at any later time, so new keys then lie outside its span.
    generation: u64,
    model: Model,
}

/// A failure of either client.
type Outcome<T = ()> = Result<T, String>;

fn text<T>(result: Result<T, impl ToString>) -> Outcome<T> {
    result.map_err(|error| error.to_string())
}

impl Rows {
    async fn once(&mut self, worker: &mut Worker) -> bool {
        if worker.random.chance(15) {
            self.go.forget_ranges();
        }
        let (by_go, choice) = (worker.random.chance(65), worker.random.below(40));
        let is_full = self.model.certain(self.model.span()).len() > ROWS_MAX;
        let outcome = match choice {
            0..12 if !is_full => self.put(worker, by_go).await,
            0..14 => self.delete(worker, by_go).await,
            14..16 => self.delete_range(worker, by_go).await,
            16..21 => self.batch_get(worker, by_go).await,
            21..24 => return raw::get_by_go(worker, &self.go).await,
            24 => self.checksum(worker).await,
            25 | 26 if worker.shared.splits_now() => self.split(worker).await,
            _ => self.scan(worker, by_go).await,
        };
        worker.shared.recorder.note(&format!("{} {choice} {outcome:?}", self.name));
        outcome.inspect_err(|error| worker.shared.failed(error)).is_ok()
    }

    /// A key of the current generation, or the start of several.
    fn position(&self, position: u64) -> Bytes {
        numbered(&format!("{}/{:04}/", self.name, self.generation), position)
    }

    fn any_position(&self, worker: &mut Worker) -> Bytes {
        self.position(worker.random.below(POSITIONS))
    }

    /// Up to `count` of the keys that exist.
    fn some_keys(&self, worker: &mut Worker, count: u64) -> Vec<Bytes> {
        let mut keys = self.model.certain(self.model.span());
        let count = count.min(keys.len() as u64);
        (0..count)
            .map(|_| keys.swap_remove(worker.random.below(keys.len() as u64) as usize))
            .collect()
    }

    async fn put(&mut self, worker: &mut Worker, by_go: bool) -> Outcome {
        let count = *worker.random.pick(&[1, 3, 8]);
        let value = Bytes::from(format!("{:0VALUE_BYTES$}", worker.unique()));
        let key = |_| {
            [&self.any_position(worker)[..], format!("/{}", worker.unique()).as_bytes()].concat()
        };
        let keys: Vec<Bytes> = (0..count).map(key).map(Bytes::from).collect();
        let pairs: Vec<KvPair> = keys.iter().map(|key| (key.clone(), value.clone())).collect();
        let outcome = match by_go {
            true => text(self.go.raw_put(keys.clone(), value.clone()).await),
            false => text(worker.client.raw().batch_put(pairs).await),
        };
        self.model.put(keys, &value, outcome.is_ok());
        outcome
    }

    async fn delete(&mut self, worker: &mut Worker, by_go: bool) -> Outcome {
        let keys = self.some_keys(worker, 4);
        let outcome = match by_go {
            true => text(self.go.raw_delete(keys.clone()).await),
            false => text(worker.client.raw().batch_delete(keys.clone()).await),
        };
        self.model.delete(|key| keys.contains(key), outcome.is_ok());
        outcome
    }

    async fn delete_range(&mut self, worker: &mut Worker, by_go: bool) -> Outcome {
        let first = worker.random.below(POSITIONS);
        let span =
            KeyRange::new(self.position(first), self.position(first + worker.random.within(1..10)));
        let outcome = match by_go {
            true => text(self.go.raw_delete_range(span.clone()).await),
            false => text(worker.client.raw().delete_range(span.clone()).await),
        };
        self.model.delete(|key| span.contains(key), outcome.is_ok());
        self.generation += u64::from(outcome.is_err());
        outcome
    }

    async fn batch_get(&self, worker: &mut Worker, by_go: bool) -> Outcome {
        let mut keys = self.some_keys(worker, 6);
        keys.push(self.any_position(worker));
        let rows = match by_go {
            true => text(self.go.raw_batch_get(keys.clone()).await)?,
            false => text(worker.client.raw().batch_get(keys.clone()).await)?,
        };
        report(
            worker,
            by_go,
            "a batch get",
            self.model.flaw_in_read(|key| keys.contains(key), &rows),
        );
        Ok(())
    }

    /// Each end of the span lies outside the prefix, at the worker's first or last key, or among its keys.
    async fn scan(&self, worker: &mut Worker, by_go: bool) -> Outcome {
        let KeyRange { start: first, end: last } = self.model.span().clone();
        let (one, other) = (self.any_position(worker), self.any_position(worker));
        let starts = [Bytes::from("a"), prefixed(""), first, one.clone().min(other.clone())];
        let ends = [Bytes::from("z"), last, one.max(other)];
        let span =
            KeyRange::new(worker.random.pick(&starts).clone(), worker.random.pick(&ends).clone());
        let (limit, reverse) = (*worker.random.pick(&LIMITS), worker.random.chance(50));
        let rows = match (by_go, reverse) {
            (true, _) => text(self.go.raw_scan(span.clone(), limit, reverse).await)?,
            (false, true) => text(worker.client.raw().reverse_scan(span.clone(), limit).await)?,
            (false, false) => text(worker.client.raw().scan(span.clone(), limit).await)?,
        };
        let what = format!("a scan of {span} (limit {limit}, reverse {reverse})");
        report(worker, by_go, &what, self.model.flaw_in_scan(&span, (limit, reverse), &rows));
        worker.shared.rows.lock().count("raw-rows", rows.len());
        Ok(())
    }

    async fn checksum(&self, worker: &mut Worker) -> Outcome {
        let checksum = text(worker.client.raw().checksum(self.model.span().clone()).await)?;
        report(worker, false, "a checksum", self.model.flaw_in_count(checksum.keys));
        Ok(())
    }

    /// Splits at a row's key, or between two rows.
    async fn split(&self, worker: &mut Worker) -> Outcome {
        let between = self.any_position(worker);
        let row = self.some_keys(worker, 1).pop().filter(|_| worker.random.chance(50));
        text(worker.client.split_raw([row.unwrap_or(between)]).await)?;
        worker.shared.rows.lock().count("raw-splits", 1);
        Ok(())
    }
}

fn report(worker: &Worker, by_go: bool, read: &str, flaw: Option<String>) {
    let mut results = worker.shared.rows.lock();
    results.count(if by_go { "raw-reads-by-client-go" } else { "raw-reads" }, 1);
    if let Some(flaw) = flaw {
        let (now, client) =
            (crate::recorder::now(), if by_go { "client-go" } else { "our client" });
        results.violation("raw-rows", format!("{now:?}: {read} by {client}: {flaw}"));
    }
}
