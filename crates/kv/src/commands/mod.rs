//! The commands. Each validates its request, evaluates it with `cribwork-mvcc` through the scheduler, and builds the
//! response.
//!
//! * `read`: runs every read that returns data under the response budget.
//! * `raw_read`, `raw_write`: the raw API.
//! * `txn_read`: snapshot reads. `txn_write`: prewrite, commit, rollback, status check and TTL heartbeat.
//! * `async_commit`: async commit and 1PC. `pessimistic`: pessimistic locks. `resolve`: lock resolution.
//! * `refresh`: read refresh for serializable transactions. `txn_records`: the MVCC records of one transaction.
//! * `split`: `SplitRegion`. `destroy`: `UnsafeDestroyRange`.

mod async_commit;
mod destroy;
mod pessimistic;
mod raw_read;
mod raw_write;
mod read;
mod refresh;
mod resolve;
mod split;
mod txn_read;
mod txn_records;
mod txn_write;
