//! The node that serves a feed: it asks the stores, and orders what they return.
//!
//! * `stores`: calls to one store, local or remote.
//! * `plan`: what a round's responses allow the feed to send. Pure.
//! * `pace`: when the next round starts. Pure.
//! * `runs`: sorted runs in scratch space, and their merge.
//! * `window`: sorts changes in bounded memory.
//! * `scans`: reads the pages of several stores at a time.
//! * `scope`: which keyspaces a feed sees.
//! * `round`: collects responses until they cover the feed's spans.
//! * `follow`: the loop of one feed.

pub(crate) mod follow;
mod pace;
mod plan;
pub(crate) mod round;
mod runs;
mod scans;
pub(crate) mod scope;
pub(crate) mod stores;
mod window;
