//! `nightly`: seeds of every kind, then the checkers' mutants, then a search for all mutants.

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_sim::{
    FIRST_BACKUP_SEED, FIRST_ETCD_SCENARIO_SEED, FIRST_ETCD_SEED, FIRST_FEED_SEED,
    FIRST_OPERATOR_SEED, FIRST_SCENARIO_SEED, FIRST_TENANT_SEED, Report, Scenario,
};
use cribwork_types::seeded::Bug;

use super::args::{CHECKER_SEEDS, CheckersArgs, Common, MutantsArgs, NetworkArgs, NightlyArgs};
use super::checkers::checkers_command;
use super::mutants::score;
use super::network::network_command;
use super::runs::{for_each_seed, fresh_seed, replay};

/// Runs the scenarios with expiry, waiting and logs, which no seed selects. Returns true if all runs are clean.
fn run_applications(args: &NightlyArgs) -> anyhow::Result<bool> {
    let first = fresh_seed()?;
    let mut is_clean = true;
    for name in ["applications", "waiters"] {
        let common = Common { scenario: Scenario::named(name), ..Common::new(args.duration) };
        let done = |report: &Report| {
            if let Some(worst) = report.worst() {
                println!("{}  # {worst}", replay(report.seed, &common)?);
            }
            Ok(())
        };
        is_clean &= for_each_seed((first, first + args.applications), args.jobs, &common, done);
        println!("{} seeds of {name}", args.applications);
    }
    Ok(is_clean)
}

pub(crate) fn nightly_command(args: &NightlyArgs) -> anyhow::Result<bool> {
    let common = Common::new(args.duration);
    let blocks = [
        (args.seeds.0, args.seeds.1 - args.seeds.0),
        (FIRST_SCENARIO_SEED, args.scenarios),
        (FIRST_BACKUP_SEED, args.backups),
        (FIRST_FEED_SEED, args.feeds),
        (FIRST_TENANT_SEED, args.tenants),
        (FIRST_ETCD_SEED, args.etcd),
        (FIRST_ETCD_SCENARIO_SEED, args.etcd),
        (fresh_seed()?.max(FIRST_OPERATOR_SEED), args.operator),
    ];
    let (total, ran) = (blocks.iter().map(|(_, count)| count).sum::<u64>(), AtomicU64::new(0));
    let done = |report: &Report| {
        if let Some(worst) = report.worst() {
            println!("{}  # {worst}", replay(report.seed, &common)?);
        }
        let ran = ran.fetch_add(1, Ordering::Relaxed) + 1;
        if ran.is_multiple_of(100) || ran == total {
            println!("{ran} of {total} seeds");
        }
        Ok(())
    };
    let clean = blocks
        .map(|(first, count)| for_each_seed((first, first + count), args.jobs, &common, done));
    let are_applications_clean = run_applications(args)?;
    let (first_seed, bugs, table) = (args.seeds.0, Vec::new(), args.table.clone());
    let NightlyArgs { max_seeds, jobs, duration, .. } = *args;
    let network = NetworkArgs { seeds: args.network, first_seed: Some(first_seed), jobs, duration };
    let is_network_clean = network_command(&network)?;
    let checkers = CheckersArgs { seeds: CHECKER_SEEDS, first_seed: None, only: Vec::new(), jobs };
    let proved = checkers_command(&checkers)?;
    // Some mutants take hundreds of seeds, so a miss is no failure.
    let mutants = MutantsArgs { max_seeds, first_seed, bugs, table, alternate: true, jobs, common };
    let scored = AtomicU64::new(0);
    let all = score(Bug::ALL, &mutants, |mutant| {
        let scored = scored.fetch_add(1, Ordering::Relaxed) + 1;
        if mutant.caught {
            println!("caught: {} within {} seeds, by {}", mutant.bug, mutant.seeds, mutant.checker);
        } else {
            println!("not caught: {} within {} seeds", mutant.bug, mutant.seeds);
        }
        if scored.is_multiple_of(10) {
            println!("{scored} of {} mutants", Bug::ALL.len());
        }
    })?;
    let caught = all.iter().filter(|mutant| mutant.caught).count();
    println!("{} of {} mutants caught", caught, all.len());
    Ok(!clean.contains(&false) && are_applications_clean && is_network_clean && proved)
}
