//! Tests of one node's placement driver, including restarts.

mod admin_ops;
mod backups;
mod cursors;
mod deadlock;
mod features;
pub(crate) mod harness;
mod heartbeats;
mod labels;
mod lineage;
mod merges;
mod namespaces;
mod passes;
mod removal;
mod restores;
mod risks;
mod rules;
mod security;
mod tables;
