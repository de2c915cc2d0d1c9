//! Expiry, waiting and logs, on keys that no other workload uses.
//!
//! - `keys`: their layout, and splits and merges among them.
//! - `requests`: draws transactions.
//! - `writes`: sends one as an `Apply`, as a `Commit`, or as a transaction of the Rust client.
//! - `reads`: reads at a node or through the client, also at deadlines and at the highest timestamp.
//! - `waits`: a waiter, and a witness that times it.
//! - `stored`: every version that was committed, with its deadline.
//! - `record`: what the workers were told, and its checks.

pub(crate) mod keys;
mod reads;
mod record;
mod requests;
mod stored;
#[cfg(test)]
mod tests;
mod waits;
mod writes;

use cribwork_client::ClientError;

pub(crate) use self::record::Record;
pub(crate) use self::stored::Deadlines;
pub(super) use self::stored::{Row, Seen};
pub(super) use self::waits::wait;
use super::{Worker, retry};

/// Runs one worker that writes and reads.
pub(super) async fn run(worker: Worker) {
    let mut alive = None;
    let once = async move |worker: &mut Worker| match worker.random.below(100) {
        0..15 => writes::apply_at_node(worker).await,
        15..35 => writes::apply_unreliably(worker, &mut alive).await,
        35..55 => writes::commit(worker).await,
        55..75 => writes::transact(worker).await,
        75..83 => reads::at_deadline(worker).await,
        83..91 => reads::newest(worker).await,
        91..94 if worker.shared.splits_now() => keys::split_or_merge(worker).await,
        _ => reads::any(worker).await,
    };
    worker.run(once).await;
}

/// Resolves the locks that are left, and reads every key.
pub(super) async fn read_everything(worker: &Worker) {
    let lock = async || -> Result<_, ClientError> {
        let transaction = worker.client.begin().await?;
        let keys = worker.shared.applications.lock().keys();
        keys.into_iter().try_for_each(|key| transaction.lock(key))?;
        transaction.commit().await
    };
    retry(&worker.shared, lock).await;
    let spans = [keys::span()];
    retry(&worker.shared, || reads::through_client(&worker.shared, &worker.client, &spans)).await;
}
