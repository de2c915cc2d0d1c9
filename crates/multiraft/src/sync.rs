//! The locks and atomics of the structures whose tests run threads in many orders (`cribwork_testkit::threads`).

#[cfg(not(test))]
pub(crate) use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

#[cfg(test)]
pub(crate) use cribwork_testkit::threads::{AtomicBool, AtomicU32, AtomicU64, Mutex, RwLock};
#[cfg(not(test))]
pub(crate) use parking_lot::{Mutex, RwLock};
