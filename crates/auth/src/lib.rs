//! Users, roles and rights: what a caller may do. No I/O and no clock.
//!
//! The modules, lowest first:
//!
//! - `rights`: [`Rights`], the union of a user's grants, and [`Need`], what a refused call lacked.
//! - [`rules`]: what each gRPC method and HTTP route needs.
//! - [`change`]: changes of users and roles, and their limits.
//! - [`token`]: the tokens that users get for their passwords.
//! - `accounts`: the users that an etcd namespace has of its own.
//! - `quota`: a user's request rate and connections on one node.
//! - `table`: the users of one version of the policy.
//! - [`audit`]: the events of the audit log.
//! - `caller`: [`Authority`], which holds a node's table; [`Caller`], one client; [`Tenant`], its current rights.
//! - `audited_call`: [`AuditedCall`], which records the start and the end of a call.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod accounts;
pub mod audit;
mod audited_call;
mod caller;
pub mod change;
#[cfg(test)]
mod fuzz;
mod quota;
mod rights;
pub mod rules;
mod table;
#[cfg(test)]
mod tests;
pub mod token;

pub use audited_call::AuditedCall;
pub use caller::{Authority, Caller, Denied, ON_BEHALF_HEADER, Tenant};
pub use cribwork_proto::cribwork::security::{AuthMode, Right, Space};
pub use quota::{OverQuota, Slot, Work};
pub use rights::{Access, Need, Rights};
pub use table::{ANONYMOUS, NODE, ROOT, Table, mode_of};
