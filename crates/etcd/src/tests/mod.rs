//! Tests of one namespace on three stores in memory, on a paused clock.

mod harness;
mod load;
mod maintenance;
mod outages;
mod overload;
mod reads;
mod saves;
mod users;
mod watches;
mod writes;
