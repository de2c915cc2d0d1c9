//! Users and rights on an etcd port. They are those of the cluster's security policy.
//!
//! - `errors`: refusals with etcd's codes and texts.
//! - `admission`: identifies the caller of each call by its token or certificate, and checks the method's rule.
//! - `permissions`: converts between etcd's permissions and grants.
//! - `edits`: the changes of the policy that etcd's calls stand for.
//! - `auth_service`: etcd's `Auth` service.

mod admission;
mod auth_service;
mod edits;
mod errors;
mod permissions;

pub(crate) use admission::admit;
pub(crate) use auth_service::service;
