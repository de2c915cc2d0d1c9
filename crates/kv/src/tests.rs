//! The service over real Raft groups in one process.

mod async_commit;
mod client_go;
mod contexts;
mod deferred_commits;
mod disk_full;
mod flow_control;
mod followers;
mod hand_over;
mod maintenance;
mod one_round;
mod one_shot;
mod pessimistic;
mod raw;
mod refresh;
mod rights;
mod stages;
mod stream;
mod txn;
mod txn_records;
mod undetermined;
