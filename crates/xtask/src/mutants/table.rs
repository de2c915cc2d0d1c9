//! The table of proofs, and its agreement with the sites in the code.

use std::collections::BTreeSet;

use anyhow::{Context, bail};

use crate::source::Sources;

pub(super) const TABLE: &str = "tests/mutants.txt";

/// One row of the table.
pub(super) struct Proof<'t> {
    pub(super) mutant: &'t str,
    pub(super) test: &'t str,
    /// A part of the test's failure.
    pub(super) message: &'t str,
}

pub(super) fn parse(sources: &Sources) -> anyhow::Result<Vec<Proof<'_>>> {
    let table = sources.get(TABLE).with_context(|| format!("cannot read {TABLE}"))?;
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| match row.splitn(3, '|').map(str::trim).collect::<Vec<_>>()[..] {
        [mutant, test, message] if !message.is_empty() => Ok(Proof { mutant, test, message }),
        _ => bail!("{TABLE}: expected MUTANT | TEST | MESSAGE, found {row:?}"),
    })
    .collect()
}

/// Returns a message for each mutant that has a site but no proof.
pub(super) fn check_sites(proofs: &[Proof<'_>], sources: &Sources) -> Vec<String> {
    let is_code = |path: &str| path.ends_with(".rs") && !path.starts_with("crates/xtask/");
    let lines = sources.iter().filter(|(path, _)| is_code(path)).flat_map(|(_, text)| text.lines());
    let code = lines.filter(|line| !line.trim_start().starts_with("//")).collect::<String>();
    let mut unproved: BTreeSet<String> = code.split("mutant!(").skip(1).map(name).collect();
    unproved.retain(|name| proofs.iter().all(|proof| proof.mutant != name));
    unproved.iter().map(|name| format!("{name}: {TABLE} names no test for it")).collect()
}

/// The name with which `argument` begins. A variant of `Bug` matches no row.
fn name(argument: &str) -> String {
    argument.split(')').next().unwrap_or_default().trim_matches([' ', '"']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::sources;

    #[test]
    fn every_site_needs_a_complete_row() {
        let code = "// mutant!(Comment)\nf(mutant!(\"with-a-hole\"), mutant!(\"new-rule\"), mutant!(WithAHole))";
        let files =
            sources(&[("crates/a/src/lib.rs", code), (TABLE, "# x\nwith-a-hole | a::b | why")]);
        let findings = check_sites(&parse(&files).unwrap(), &files);
        let names: Vec<_> = findings.iter().filter_map(|it| it.split(':').next()).collect();
        assert_eq!(names, ["WithAHole", "new-rule"]);
        assert!(parse(&sources(&[(TABLE, "lost-vote | a::b | ")])).is_err());
    }
}
