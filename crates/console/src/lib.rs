//! The web console and its JSON API. [`Console`] mounts both on a node's HTTP port.
//!
//! The modules, lowest first:
//!
//! - `error`: [`ApiError`], the JSON form of every failure.
//! - `extract`: parsers of a request's path, query and body.
//! - `viewer`: [`Viewer`], the user of an admitted request.
//! - [`shapes`]: the JSON documents that the API shares with the command line.
//! - `api`: the routes under `/api/v1/`.
//! - `assets`: the pages, which the build script bundles from `ui/`.
//! - `access`: the checks that every request passes, and login.
//! - `console`: puts these together.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod access;
mod api;
mod assets;
mod console;
mod error;
mod extract;
pub mod shapes;
mod viewer;

pub use console::{Console, ConsoleListener};
pub use error::ApiError;
pub use extract::{JsonBody, Path, Query};
pub use viewer::Viewer;
