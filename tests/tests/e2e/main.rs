//! Tests of whole nodes from outside, by what they test.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "this is test code over real processes: it may panic, and it has only the real clock"
)]

mod backup;
mod bank;
mod commands;
mod crash;
mod damage;
mod data;
mod database;
mod deadlines;
mod embedded;
mod encryption;
mod etcd;
mod export;
mod factor;
mod feed;
mod full_disk;
mod garbage;
mod growth;
mod health;
mod histories;
mod json;
mod large_txn;
mod merges;
mod moves;
mod one_shot_locks;
mod output;
mod placement_group;
mod prefix;
mod quorum_loss;
mod rebuild;
mod refusal;
mod regions;
mod released;
mod rights;
mod setup;
mod shutdown;
mod startup;
mod stores;
mod tls;
mod tuples;
mod txn_show;
mod verify;
mod wire;
