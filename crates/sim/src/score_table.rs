//! The table of `--table`: for each mutant, a seed that catches it.
//!
//! Any change to a node can change what a seed does, so a recorded seed is only the first guess. The search then
//! alternates between seeds of the same theme, which inject the same kinds of faults, and all other seeds.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use cribwork_types::seeded::Bug;

use crate::plan::{
    FIRST_BACKUP_SEED, FIRST_ETCD_SCENARIO_SEED, FIRST_ETCD_SEED, FIRST_FEED_SEED,
    FIRST_SCENARIO_SEED, FIRST_TENANT_SEED,
};

const HEADER: &str = "| mutant | what it does | seed | found by |\n| --- | --- | --- | --- |\n";
/// Seeds that are this far apart have the same [`Theme`](crate::Theme) or scenario.
const THEME_PERIOD: u64 = 16;

/// A Markdown page with the table in it.
#[derive(Debug)]
pub struct ScoreTable {
    before: String,
    /// The seed and the checker, by the mutant's name.
    rows: BTreeMap<String, (u64, String)>,
    after: String,
}

impl ScoreTable {
    /// Reads a page.
    ///
    /// # Errors
    /// If the page has no table, or a row has no seed.
    pub fn parse(page: &str) -> anyhow::Result<Self> {
        let (before, mut rest) =
            page.split_once(HEADER).with_context(|| format!("no table starts with\n{HEADER}"))?;
        let mut rows = BTreeMap::new();
        while rest.starts_with('|') {
            let (row, next) = rest.split_once('\n').unwrap_or((rest, ""));
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            let [_, name, .., seed, checker, _] = cells[..] else {
                anyhow::bail!("too few cells in {row:?}");
            };
            let seed = seed.parse().with_context(|| format!("no seed in {row:?}"))?;
            rows.insert(name.trim_matches('`').to_owned(), (seed, checker.to_owned()));
            rest = next;
        }
        Ok(Self { before: before.to_owned(), rows, after: rest.to_owned() })
    }

    /// The `count` seeds from `first` on, the most promising for `bug` first. If a scenario or a run with backups,
    /// feeds, tenants or etcd clients found it, as many seeds of that kind come before them.
    pub fn search_order(&self, bug: Bug, first: u64, count: u64) -> Vec<u64> {
        let all = first..first.saturating_add(count);
        let Some(&(known, _)) = self.rows.get(bug.name()) else { return all.collect() };
        if known >= FIRST_SCENARIO_SEED && !all.contains(&known) {
            let blocks = [
                FIRST_ETCD_SCENARIO_SEED,
                FIRST_ETCD_SEED,
                FIRST_TENANT_SEED,
                FIRST_FEED_SEED,
                FIRST_BACKUP_SEED,
            ]
            .into_iter();
            let base = blocks.filter(|first| *first <= known).max().unwrap_or(FIRST_SCENARIO_SEED);
            let alike = (base + known % THEME_PERIOD..).step_by(THEME_PERIOD as usize);
            let alike = std::iter::once(known).chain(alike.filter(|seed| *seed != known));
            return alike.take(all.clone().count()).chain(all).collect();
        }
        let mut themed = all.clone().filter(|seed| seed % THEME_PERIOD == known % THEME_PERIOD);
        let in_turn = all.clone().flat_map(|seed| [themed.next(), Some(seed)]).flatten();
        let mut tried = BTreeSet::new();
        let order = std::iter::once(known).chain(in_turn);
        order.filter(|seed| all.contains(seed) && tried.insert(*seed)).collect()
    }

    /// Records that `checker` found `bug` at `seed`.
    pub fn record(&mut self, bug: Bug, seed: u64, checker: &str) {
        self.rows.insert(bug.name().to_owned(), (seed, checker.to_owned()));
    }

    /// The page, with a row for each mutant that exists and has a seed.
    pub fn render(&self) -> String {
        let rows = Bug::ALL.iter().filter_map(|bug| {
            let (seed, checker) = self.rows.get(bug.name())?;
            Some(format!("| `{}` | {} | {seed} | {checker} |\n", bug.name(), bug.what()))
        });
        format!("{}{HEADER}{}{}", self.before, rows.collect::<String>(), self.after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Theme;

    fn table(rows: &str) -> ScoreTable {
        ScoreTable::parse(&format!("# Title\n\n{HEADER}{rows}\nThe end.\n")).unwrap()
    }

    #[test]
    fn the_recorded_seed_and_its_theme_come_first_and_no_seed_is_left_out() {
        let table = table("| `skip-apply` | Text. | 20 | replay |\n");
        let mut order = table.search_order(Bug::SkipApply, 1, 40);
        assert_eq!(order[..7], [20, 4, 1, 2, 36, 3, 5]);
        order.sort_unstable();
        assert_eq!(order, (1..=40).collect::<Vec<_>>());
        assert_eq!(table.search_order(Bug::SkipApply, 1, 3), [1, 2, 3]);
        assert_eq!(table.search_order(Bug::NoLatches, 5, 3), [5, 6, 7]);
        assert!((0..64).all(|seed| Theme::of(seed) == Theme::of(seed + THEME_PERIOD)));
    }

    #[test]
    fn a_mutant_that_a_scenario_found_is_sought_there_first() {
        let table = table("| `skip-apply` | Text. | 10018 | replay |\n");
        assert_eq!(table.search_order(Bug::SkipApply, 1, 3), [10_018, 10_002, 10_034, 1, 2, 3]);
    }

    #[test]
    fn a_mutant_that_tenants_found_is_sought_with_tenants_first() {
        let table = table("| `outcome-believed` | Text. | 40017 | replay |\n");
        assert_eq!(table.search_order(Bug::OutcomeBelieved, 1, 2), [40_017, 40_001, 1, 2]);
    }

    #[test]
    fn a_mutant_that_etcd_clients_found_is_sought_with_them_first() {
        let table = table("| `etcd-ring-gap` | Text. | 50017 | etcd-watches |\n");
        assert_eq!(table.search_order(Bug::EtcdRingGap, 1, 2), [50_017, 50_001, 1, 2]);
    }

    #[test]
    fn only_the_rows_of_the_page_are_rewritten() {
        let mut table =
            table("| `skip-apply` | Old. | 20 | replay |\n| `gone` | Old. | 1 | bank |\n");
        table.record(Bug::SkipApply, 7, "bank");
        let row = format!("| `skip-apply` | {} | 7 | bank |\n", Bug::SkipApply.what());
        assert_eq!(table.render(), format!("# Title\n\n{HEADER}{row}\nThe end.\n"));
    }

    #[test]
    fn a_page_without_a_table_or_a_row_without_a_seed_is_an_error() {
        assert!(ScoreTable::parse("# Title\n").is_err());
        assert!(ScoreTable::parse(&format!("{HEADER}| `skip-apply` | Text. | - | x |\n")).is_err());
    }
}
