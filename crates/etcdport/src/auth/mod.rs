//! Users and rights on an etcd port: the namespace's own, and those of the cluster's security policy.
//!
//! - `errors`: refusals with etcd's codes and texts.
//! - `admission`: identifies the caller of each call by its token or certificate, and checks the method's rule.
//! - `change`: the changes that etcd's calls ask for, and their effect on the namespace's own users.
//! - `permissions`, `edits`: their effect on the cluster's policy.
//! - `call`: one call of the `Auth` service, and whose users it is about.
//! - `login`: checks a password, and issues a token.
//! - `auth_service`: etcd's `Auth` service.

mod admission;
mod auth_service;
mod call;
mod change;
mod edits;
mod errors;
mod login;
mod permissions;

pub(crate) use admission::{Admission, admit, admit_after_refresh};
pub(crate) use auth_service::service;
