//! `pdpb.PD` on every node: what TiKV's clients ask of a placement driver.
//!
//! What takes placement's tables is answered by its leader, to which other nodes pass it on; the rest by whichever
//! node is asked, which also has ranges split (`splits`). `etcd` is a little of what PD's etcd answers.

mod answers;
mod etcd;
#[cfg(test)]
mod fuzz;
mod gc;
pub mod leaders;
mod service;
mod splits;
#[cfg(test)]
mod tests;

pub use service::PdService;
