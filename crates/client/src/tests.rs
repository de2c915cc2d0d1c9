//! The client against an in-memory cluster.

mod admin;
mod borrowed_ts;
mod commit;
mod database;
mod deadline;
mod denied;
mod grpc;
mod large;
mod limits;
mod locality;
mod long;
mod one_shot;
mod overload;
mod pages;
mod pessimistic;
mod raw;
mod records;
mod retries;
mod serializable;
mod stalls;
mod subscriptions;
mod transact;
mod tso;
mod txn;
mod vectors;
