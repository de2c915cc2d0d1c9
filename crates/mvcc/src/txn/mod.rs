//! The transactional commands. Each evaluates a request against a view; those that write return a batch.
//!
//! - `commit`: the second phase of two-phase commit.
//! - `rollback`: rollback and cleanup.
//! - `prewrite`: the first phase, async commit and 1PC.
//! - `empty_span`: a prewrite of many keys that finds no rows among them.
//! - `pessimistic`: pessimistic locks.
//! - `check_status`: the status and TTL of a transaction.
//! - `secondaries`: the status of an async commit.
//! - `resolve`: scanning and resolving locks.
//! - `refresh`: read validation for serializable transactions.
//! - `records`: a search for one transaction's locks and records.

pub(crate) mod check_status;
pub(crate) mod commit;
mod empty_span;
pub(crate) mod pessimistic;
pub(crate) mod prewrite;
pub(crate) mod records;
pub(crate) mod refresh;
pub(crate) mod resolve;
pub(crate) mod rollback;
pub(crate) mod secondaries;
