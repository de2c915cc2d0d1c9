//! Writes the independent parts of a large batch on several threads (docs/decisions/0110).

use std::sync::OnceLock;

use cribwork_types::{Mutation, WriteBatch, mutant, quirk};
use rayon_core::{ThreadPool, ThreadPoolBuilder};

use crate::EngineError;

/// RocksDB writes the first of several concurrent batches alone, and then the others together. So fewer threads than
/// this save little or nothing.
const THREADS_MIN: usize = 4;
/// The write-ahead log stays serial, which limits what more threads could save.
const THREADS_MAX: usize = 8;
/// What a row costs besides its bytes: a search of the memtable takes as long as copying this many.
const ROW_COST_BYTES: usize = 2 << 10;
/// The least work for which a thread is woken: about 240 small rows. Rounds are that large once apply falls behind.
const SHARE_COST_MIN: usize = 512 << 10;

/// The threads that help the only writer of a store.
#[derive(Default)]
pub(super) struct Helpers(OnceLock<ThreadPool>);

fn cost(mutations: &[Mutation]) -> usize {
    mutations.iter().map(|it| it.size_bytes() + ROW_COST_BYTES).sum()
}

/// Divides `mutations` into at most `count` shares of a similar cost, each of which ends at one of `ends` or with the
/// last mutation.
fn divide<'m>(mutations: &'m [Mutation], ends: &[usize], count: usize) -> Vec<&'m [Mutation]> {
    if mutant!("batch-divided-within-part") {
        return mutations.chunks(mutations.len().div_ceil(count) | 1).collect();
    }
    let (total, mut shares) = (cost(mutations), Vec::with_capacity(count));
    let (mut start, mut seen, mut done) = (0, 0, 0);
    for &end in ends.iter().filter(|end| **end < mutations.len()) {
        done += cost(&mutations[seen..end]);
        seen = end;
        if done * count >= total * (shares.len() + 1) {
            shares.push(&mutations[start..end]);
            start = end;
        }
    }
    shares.push(&mutations[start..]);
    shares
}

impl Helpers {
    /// Starts helpers for a node with this many `workers`, if it has enough to gain by them.
    pub(super) fn start(&self, workers: usize) {
        if workers < THREADS_MIN {
            return;
        }
        let builder = ThreadPoolBuilder::new().num_threads(workers.min(THREADS_MAX) - 1);
        match builder.thread_name(|_| "apply".to_owned()).build() {
            Ok(pool) => drop(self.0.set(pool)),
            Err(error) => tracing::warn!(%error, "cannot start threads, so apply uses only one"),
        }
    }

    /// Calls `write` with all of `batch`, or concurrently with runs of its parts, which end at `ends`.
    pub(super) fn write(
        &self,
        batch: &WriteBatch,
        ends: &[usize],
        write: impl Fn(&WriteBatch) -> Result<(), EngineError> + Sync,
    ) -> Result<(), EngineError> {
        let mutations = &batch.mutations[..];
        let write_share = |share: &[Mutation]| write(&WriteBatch { mutations: share.to_vec() });
        if ends.len() > 1 && quirk::fires("divided-apply", 2) {
            // The simulator has one thread, so it only changes the order.
            return divide(mutations, ends, THREADS_MAX)
                .into_iter()
                .rev()
                .try_for_each(write_share);
        }
        let Some(pool) = self.0.get().filter(|_| ends.len() >= THREADS_MIN) else {
            return write(batch);
        };
        let count = (cost(mutations) / SHARE_COST_MIN).min(pool.current_num_threads() + 1);
        if count < THREADS_MIN {
            return write(batch);
        }
        let (shares, failure) = (divide(mutations, ends, count), OnceLock::new());
        let run = |share| _ = write_share(share).map_err(|error| failure.set(error));
        pool.in_place_scope(|scope| {
            shares[1..].iter().for_each(|share| scope.spawn(|_| run(share)));
            run(shares[0]);
        });
        failure.into_inner().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use cribwork_types::Cf;
    use parking_lot::Mutex;

    use super::*;

    /// A batch whose parts have these numbers of rows, and their ends.
    fn parts(rows: &[usize]) -> (WriteBatch, Vec<usize>) {
        let (mut batch, mut ends) = (WriteBatch::new(), Vec::new());
        for count in rows {
            (0..*count).for_each(|_| batch.put(Cf::Raw, "key", "value"));
            ends.push(batch.mutations.len());
        }
        (batch, ends)
    }

    fn helpers(workers: usize) -> Helpers {
        let helpers = Helpers::default();
        helpers.start(workers);
        helpers
    }

    /// The rows of each write, in ascending order.
    fn writes(workers: usize, rows: &[usize]) -> Vec<usize> {
        let ((batch, ends), writes) = (parts(rows), Mutex::new(Vec::new()));
        let record = |share: &WriteBatch| {
            writes.lock().push(share.mutations.len());
            Ok(())
        };
        helpers(workers).write(&batch, &ends, record).unwrap();
        let mut writes = writes.into_inner();
        writes.sort_unstable();
        writes
    }

    #[test]
    fn a_large_batch_is_divided_between_its_parts() {
        assert_eq!(writes(4, &[150; 8]), [300; 4], "a part was divided");
        assert_eq!(writes(4, &[10, 2000, 10, 10]), [10, 10, 2010], "a part was divided");
        assert_eq!(writes(64, &[200; 16]), [400; THREADS_MAX]);
    }

    #[test]
    fn small_batches_and_small_nodes_use_one_thread() {
        assert_eq!(writes(4, &[100; 8]), [800]);
        assert_eq!(writes(4, &[2000]), [2000]);
        assert_eq!(writes(3, &[150; 8]), [1200]);
    }

    #[test]
    fn shares_are_written_concurrently_and_any_failure_counts() {
        let ((batch, ends), all_writing) = (parts(&[150; 8]), Barrier::new(4));
        let write = |_: &WriteBatch| match all_writing.wait().is_leader() {
            true => Err(EngineError::Closed),
            false => Ok(()),
        };
        assert_eq!(helpers(4).write(&batch, &ends, write), Err(EngineError::Closed));
    }
}
