//! The `machine` layer.

pub(crate) mod checksum;
pub(crate) mod coalesce;
pub(crate) mod effect;
pub(crate) mod outcome;
pub(crate) mod overlay;
