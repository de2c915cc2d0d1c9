//! Keeps a store out of its cluster if its data directory is an older copy, or exists twice.
//!
//! Such a store has forgotten votes and acknowledged entries, so it could elect a leader that lacks a committed write.
//! Each store therefore counts its starts and the time within each, durably (a *mark*). Its peers durably remember the
//! latest mark that they were told, and a store whose history lacks that mark is refused.
//!
//! - `history`: whether a history contains a mark. Pure.
//! - `records`: marks on disk.
//! - `ledger`: the marks of a running node, and the check in the handshake of every peer stream.
//! - `startup`: the same check before the node opens its ports, and the search for a running duplicate.
//! - `service`: answers that check.
//!
//! Invariant: a node takes no Raft message from a run of a peer before it has durably recorded that run.

mod history;
mod ledger;
mod records;
mod service;
mod startup;

pub(crate) use cribwork_rpc::{STALE_CODE, STALE_HINT};
use cribwork_types::StoreId;
use tonic::Code;

pub(crate) use ledger::{Ledger, LedgerParts};
pub(crate) use service::LineageService;
pub(crate) use startup::check_before_start;

use cribwork_rpc::ServerError;

/// The error for a data directory that must not run as `store`. It is the peers' verdict, with a code of its own.
fn refusal(store: StoreId, reason: &str) -> ServerError {
    ServerError::Remote {
        grpc: Code::FailedPrecondition,
        code: STALE_CODE.to_owned(),
        message: format!("this data directory cannot run as store {store}: {reason}"),
        hint: STALE_HINT.to_owned(),
    }
}
