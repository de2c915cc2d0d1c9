//! Change feeds and cursors.
//!
//! - `delivered`: what the consumer has received, and the checks of it.
//! - `consumer`: follows the keys of all other workloads, and resumes at random positions.
//! - `probes`: writes keys of its own, changes their range, and then asks for those writes.

mod consumer;
mod delivered;
mod probes;

use cribwork_types::KeyRange;

pub(super) use self::consumer::consume;
pub(crate) use self::delivered::Delivered;
pub(super) use self::probes::probe;

/// The keys of the probes, which destroy some of them.
pub(super) fn probed_keys() -> KeyRange {
    KeyRange::new("probe", "probf")
}
