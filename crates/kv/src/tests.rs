//! The service over real Raft groups in one process.

mod async_commit;
mod client_go;
mod contexts;
mod decided;
mod followers;
mod pessimistic;
mod raw;
mod refresh;
mod room;
mod stream;
mod traces;
mod txn;
mod undetermined;
