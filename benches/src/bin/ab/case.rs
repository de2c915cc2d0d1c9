//! What to measure: `WORKLOAD[,NAME=VALUE...]`, as for `make peers`.

use std::str::FromStr;

use anyhow::{Context, bail, ensure};
use cribwork_benches::bank::Method;
use cribwork_types::key_shape::KeyShape;

/// [`Case::keys`] of a workload whose rows are fixed.
const NO_KEYS: u32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Put,
    /// A put to a quiesced range.
    Wake,
    Get,
    Transfer(Method),
    /// An order through the nodes' `Read` and `Commit`.
    Order,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) workload: Workload,
    pub(crate) ranges: u32,
    /// Operations in flight.
    pub(crate) workers: u32,
    /// The threads that run the tasks of each node.
    pub(crate) threads: u32,
    /// Keys or accounts.
    pub(crate) keys: u32,
    /// Pairs of new processes.
    pub(crate) pairs: u32,
    /// What follows the long prefix that all keys share; `None` if they share none.
    pub(crate) shape: Option<KeyShape>,
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut parts = text.split(',');
        let (workload, workers, keys) = match parts.next().unwrap_or_default() {
            "put" => (Workload::Put, 64, 100_000),
            "get" => (Workload::Get, 64, 20_000),
            "wake" => (Workload::Wake, 64, 100_000),
            "transfer" => (Workload::Transfer(Method::Optimistic), 16, 1000),
            "pessimistic" => (Workload::Transfer(Method::Pessimistic), 16, 1000),
            "one-shot" => (Workload::Transfer(Method::OneShot), 16, 1000),
            "order" => (Workload::Order, 16, NO_KEYS),
            other => {
                bail!(
                    "no workload {other:?}: use put, wake, get, order, pessimistic, one-shot or transfer"
                )
            }
        };
        let ranges = if workload == Workload::Wake { 1000 } else { 16 };
        let mut case = Self { workload, ranges, workers, threads: 1, keys, pairs: 7, shape: None };
        for part in parts {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let (setting, least, most) = match name {
                "shape" => {
                    case.shape = Some(value.parse().map_err(anyhow::Error::msg)?);
                    continue;
                }
                "ranges" => (&mut case.ranges, 1, 65_536),
                "workers" => (&mut case.workers, 1, 1024),
                "threads" => (&mut case.threads, 1, 64),
                "keys" => (&mut case.keys, 2, 10_000_000),
                "pairs" => (&mut case.pairs, 1, 1000),
                _ => {
                    bail!("no setting {name:?}: use ranges, workers, threads, keys, shape or pairs")
                }
            };
            let value = value.parse().ok().filter(|value| (least..=most).contains(value));
            *setting = value.with_context(|| format!("{name} must be from {least} to {most}"))?;
        }
        ensure!(workload != Workload::Wake || case.shape.is_none(), "wake takes no shape");
        let has_own_keys = case.keys != NO_KEYS || case.shape.is_some();
        ensure!(workload != Workload::Order || !has_own_keys, "order takes no keys and no shape");
        Ok(case)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_is_parsed_or_refused_with_the_choices() {
        let case: Case = "put,ranges=1000,workers=3".parse().unwrap();
        assert_eq!((case.workload, case.ranges, case.workers), (Workload::Put, 1000, 3));
        assert_eq!("get,shape=uuid".parse::<Case>().unwrap().shape, Some(KeyShape::Uuid));
        for (text, hint) in [
            ("bank", "or transfer"),
            ("get,rtt=2", "use ranges"),
            ("transfer,keys=1", "from 2"),
            ("wake,shape=uuid", "no shape"),
            ("order,keys=10", "no keys"),
        ] {
            let error = text.parse::<Case>().unwrap_err().to_string();
            assert!(error.contains(hint), "{error}");
        }
    }
}
