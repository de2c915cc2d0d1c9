//! The commands. Each prints its result and returns a `Failure` if it did not succeed.
//!
//! - `start`, `demo`, `init`: run nodes and create a cluster.
//! - `inspect`: `status`, `health`, `nodes`, `top`, `node-config` and `version`.
//! - `ranges`: `ranges`, `range`, `split` and `transfer-leader`.
//! - `operators`: `move-replica`, `merge`, `scatter`, `drain` and `decommission`.
//! - `data`: `kv` and `txn`.
//! - `backup`: `backup` and `restore`.
//! - `debug`: `debug bundle`.
//! - `rights`: `user`, `role` and `whoami`.
//! - `cert`, `completion`, `config`, `console`, `etcd`, `explain`, `feed`, `man`, `rotate_key`, `rule`, `store`,
//!   `verify`, `workload`: the command of that name.

pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod data;
pub(crate) mod debug;
pub(crate) mod demo;
pub(crate) mod etcd;
pub(crate) mod explain;
pub(crate) mod feed;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod keyspace;
pub(crate) mod man;
pub(crate) mod operators;
pub(crate) mod ranges;
pub(crate) mod rights;
pub(crate) mod rotate_key;
pub(crate) mod rule;
pub(crate) mod start;
pub(crate) mod store;
pub(crate) mod tikv;
pub(crate) mod timestamp;
pub(crate) mod verify;
pub(crate) mod workload;
