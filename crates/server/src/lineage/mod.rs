//! Keeps a store out of its cluster if its data directory is an older copy, exists twice, or belongs to a cluster that
//! has been replaced.
//!
//! Such a store has forgotten votes and acknowledged entries, so it could elect a leader that lacks a committed write.
//! Each store therefore durably counts its starts (*runs*) and the time within each; a position in that count is a
//! *mark*. Its peers persist the latest mark that they received, and refuse a store whose history lacks that mark.
//!
//! - `history`: whether a history contains a mark. No I/O.
//! - `records`: marks on disk.
//! - `ledger`: the marks of a running node, and the check in the handshake of every peer stream.
//! - `startup`: the same check before the node opens its ports, and the search for a running duplicate.
//! - `succession`: whether a recovered cluster has replaced this one. No I/O.
//! - `service`: the gRPC service that peers call for the startup check.
//!
//! Invariant: a node accepts no Raft message from a run of a peer before it has durably recorded that run.

mod history;
mod ledger;
mod records;
mod service;
mod startup;
mod succession;

use cribwork_rpc::{STALE_CODE, STALE_HINT, ServerError};
use cribwork_types::StoreId;
use tonic::Code;

pub(crate) use ledger::{Ledger, LedgerParts};
pub(crate) use service::{LineageService, Witness};
pub(crate) use startup::check_before_start;
pub(crate) use succession::{replacement, successor};

/// The error for a data directory that must not run as `store`. It is the peers' verdict, with a code of its own.
fn refusal(store: StoreId, reason: &str) -> ServerError {
    ServerError::Remote {
        grpc: Code::FailedPrecondition,
        code: STALE_CODE.to_owned(),
        message: format!("this data directory cannot run as store {store}: {reason}"),
        hint: STALE_HINT.to_owned(),
    }
}
