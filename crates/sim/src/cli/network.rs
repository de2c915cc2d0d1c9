//! `network`: runs seeds of all network scenarios.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use cribwork_sim::Scenario;

use super::args::{Common, NetworkArgs};
use super::runs::{for_each_seed, fresh_seed, replay};

pub(crate) fn network_command(args: &NetworkArgs) -> anyhow::Result<bool> {
    let mut first = args.first_seed.map_or_else(fresh_seed, Ok)?;
    let end = first.checked_add(args.seeds).context("--first-seed is too large")?;
    println!("{} seeds of the network scenarios, from --first-seed {first}", args.seeds);
    let (scenarios, mut is_clean) = (Scenario::network(), true);
    for (done, scenario) in scenarios.iter().enumerate() {
        let count = (end - first).div_ceil((scenarios.len() - done) as u64);
        let common = Common { scenario: Some(scenario), ..Common::new(args.duration) };
        let clean = AtomicU64::new(0);
        is_clean &= for_each_seed((first, first + count), args.jobs, &common, |report| {
            clean.fetch_add(u64::from(report.ok), Ordering::Relaxed);
            if let Some(worst) = report.worst() {
                println!("{}  # {worst}", replay(report.seed, &common)?);
            }
            Ok(())
        });
        println!("{:<20} {:>3} of {count} clean", scenario.name(), clean.into_inner());
        first += count;
    }
    Ok(is_clean)
}
