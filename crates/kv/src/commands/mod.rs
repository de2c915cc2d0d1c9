//! The commands. Each validates its request, evaluates it with `cribwork-mvcc` through the scheduler, and builds the
//! response.
//!
//! * `read`: runs every read that returns data under the response budget. `blocked_read`: one that meets locks.
//! * `raw_read`, `raw_write`: the raw API. `raw_relay`: its requests to a covering region.
//! * `txn_read`: snapshot reads. `txn_write`: prewrite, rollback and TTL heartbeat. `commit`: commit.
//! * `txn_status`: status checks.
//! * `async_commit`: async commit and 1PC. `pessimistic`: pessimistic locks. `resolve`: lock resolution.
//! * `one_shot`: the part of a one-shot transaction that lies in one range.
//! * `foreign_locks`: the locks that a user may not decide. `decided_locks`: those that a node resolves itself.
//! * `refresh`: read refresh for serializable transactions. `txn_records`: the MVCC records of one transaction.
//! * `reserve`: reservations, which give a transaction that keeps losing its turn.
//! * `split`: `SplitRegion`. `destroy`: `UnsafeDestroyRange`.

mod async_commit;
mod blocked_read;
mod commit;
pub(crate) mod decided_locks;
mod destroy;
mod foreign_locks;
pub(crate) mod one_shot;
mod pessimistic;
mod raw_read;
mod raw_relay;
mod raw_write;
mod read;
mod refresh;
mod reserve;
mod resolve;
mod split;
mod txn_read;
mod txn_records;
mod txn_status;
mod txn_write;
pub(crate) mod wait;
