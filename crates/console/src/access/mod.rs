//! The checks that every request passes, and login.
//!
//! - `browser`: defences against other web sites: `Host`, cross-site requests, and the response headers.
//! - `limits`: the size and time limits of a request.
//! - `tokens`: a bounded table of secrets that expire.
//! - `sessions`: login links, sessions and their cookie.
//! - `login`: the routes `session`, `login` and `logout`.
//! - `gate`: runs the checks in order, and then the route.

mod browser;
#[cfg(test)]
mod fuzz;
mod gate;
mod limits;
mod login;
mod sessions;
mod tokens;

pub(crate) use gate::Gate;
pub(crate) use sessions::LINK_LIFETIME;
