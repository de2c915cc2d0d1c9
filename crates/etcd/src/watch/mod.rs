//! One stream of watchers.
//!
//! A watcher is only an interval and the next revision that it needs. The stream builds a response when the connection
//! can take one, from the hub's ring or else from the log. So a slow client costs at most one page of memory.
//!
//! * `turn`: when a stream yields.
//! * `watcher`: one watcher, and its responses.
//! * `set`: the watchers of a stream, and which of them are behind.
//! * `pages`: loading changes and their previous values.
//! * `stream`: requests, progress, and the order of all responses.

mod pages;
mod set;
mod stream;
mod turn;
mod watcher;

pub(crate) use stream::{Requests, Responses, open};
#[cfg(test)]
pub(crate) use turn::COUNTED;
