//! What a barrier reports about the writes before it.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use tokio::sync::oneshot;

use super::*;
use crate::format::command::{Body, Evaluated, ProposalId, encode_payload};
use crate::store::tests::{RANGE, follower};

/// Runs one apply batch: an entry with `bodies`, then a barrier. Returns whether each of the two succeeded.
fn apply_then_barrier(bodies: Vec<Body>) -> [bool; 2] {
    let multi = follower(true);
    let replica = multi.replica(RANGE).unwrap();
    let evaluated = Evaluated { term: 5, epoch: replica.descriptor().epoch };
    let commands: Vec<_> =
        bodies.into_iter().map(|body| Command { evaluated, body }.encode()).collect();
    let payload =
        Payload::Commands(encode_payload(ProposalId { incarnation: 0, number: 1 }, &commands));
    let entries = vec![Committed { position: LogId { term: 5, index: 1 }, payload }];
    let ((done, applied), (barrier, reached)) = (oneshot::channel(), oneshot::channel());
    let log = replica.open_log().unwrap();
    let jobs = [Job::Entries { replica, log, entries, done }, Job::Barrier { done: barrier }];
    apply_batch(&multi.node.applier, jobs.into_iter());
    [applied, reached].map(|mut answer| answer.try_recv().unwrap().is_ok())
}

fn put(key: Vec<u8>) -> Body {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, key, "v");
    Body::Write(batch)
}

#[tokio::test]
async fn a_barrier_fails_if_the_write_before_it_fails() {
    assert_eq!(apply_then_barrier(vec![put(vec![b'k'])]), [true, true]);
    // The engine rejects a key of this size.
    let rejected = || put(vec![b'k'; 1 << 20]);
    assert_eq!(apply_then_barrier(vec![rejected()]), [false, false]);
    // A checksum command forces a write before the apply batch ends.
    assert_eq!(apply_then_barrier(vec![rejected(), Body::Checksum]), [false, false]);
}
