//! The handlers, one file for each topic. `answer` and `params` hold what their responses and queries share.

mod answer;
pub(super) mod backups;
pub(super) mod changes;
pub(super) mod events;
pub(super) mod feeds;
pub(super) mod health;
pub(super) mod heat_map;
pub(super) mod keys;
pub(super) mod log;
pub(super) mod namespaces;
mod params;
pub(super) mod ranges;
pub(super) mod series;
pub(super) mod settings;
pub(super) mod txns;
