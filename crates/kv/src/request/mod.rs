//! Requests and responses as they are on the wire: validation, error encoding, and conversion to and from MVCC types.
//! Nothing here keeps state.
//!
//! * `call`, `response`: the traits that all requests and all responses implement. `kind` names their RPCs.
//! * `context`: checks the store, range, replica, term and epoch that a request addresses.
//! * `checks`: size limits and unsupported features.
//! * `failure`: why a request failed; `key_error`: key errors and locks on the wire.
//! * `origin`: the client. `needs`: the rights that a request needs. `masking`: what its response must not show.
//! * `lock_hints`: the transactions whose locks a read may get past.
//! * `subject`: the key and transaction that identify a request. `trace_parent`: the client's span.
//! * `view`: an engine snapshot as an MVCC read view. `overlay`: one with rows that are not written yet.
//! * `keyspace`: the keys of a V2 request. `hiding`: what a V1 request must not see or change.
//! * `one_shot`: the steps and results of one-shot transactions.
//! * `carried`: the checks and reservations that travel in other requests.
//! * `load`: samples a request's keys for load-based splitting.

pub(crate) mod call;
pub(crate) mod carried;
pub(crate) mod checks;
pub(crate) mod context;
pub(crate) mod failure;
pub(crate) mod hiding;
pub(crate) mod key_error;
pub(crate) mod keyspace;
pub(crate) mod kind;
pub(crate) mod load;
pub(crate) mod lock_hints;
pub(crate) mod masking;
pub(crate) mod needs;
pub(crate) mod one_shot;
pub(crate) mod origin;
pub(crate) mod overlay;
pub(crate) mod response;
pub(crate) mod subject;
pub(crate) mod trace_parent;
pub(crate) mod view;
