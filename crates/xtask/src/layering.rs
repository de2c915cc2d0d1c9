//! Checks which workspace crate may use which, and which may depend on RocksDB and openraft.
//! `folders` checks the imports inside each crate.
//!
//! An *arrow* is a normal or build dependency from one workspace crate to another. Dev-dependencies
//! may point anywhere: a test is not part of what is shipped. "May use" is transitive: a crate may
//! also use what the crates it may use may use.
//!
//! Invariants: every workspace crate has a row in [`LAYERS`]; rows alone decide; external crates are
//! free except those in [`OWNED`].

mod folders;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};

use crate::files;

/// What a crate may use.
#[derive(Clone, Copy, Debug)]
pub enum Uses {
    /// These crates, and what they may use.
    Crates(&'static [&'static str]),
    /// Every crate.
    Any,
}

/// Each workspace crate and what it may use, lowest layer first.
pub const LAYERS: &[(&str, Uses)] = &[
    ("cribwork-types", Uses::Crates(&[])),
    ("cribwork-proto", Uses::Crates(&["cribwork-types"])),
    ("cribwork-router", Uses::Crates(&["cribwork-types"])),
    ("cribwork-mvcc", Uses::Crates(&["cribwork-types"])),
    ("cribwork-checker", Uses::Crates(&["cribwork-types"])),
    ("cribwork-placement", Uses::Crates(&["cribwork-types", "cribwork-router"])),
    ("cribwork-encryption", Uses::Crates(&[])),
    ("cribwork-engine", Uses::Crates(&["cribwork-types", "cribwork-encryption"])),
    ("cribwork-runtime", Uses::Crates(&["cribwork-types"])),
    ("cribwork-transport", Uses::Crates(&["cribwork-runtime", "cribwork-proto"])),
    (
        "cribwork-multiraft",
        Uses::Crates(&["cribwork-engine", "cribwork-transport", "cribwork-router"]),
    ),
    ("cribwork-tls", Uses::Crates(&["cribwork-runtime"])),
    ("cribwork-auth", Uses::Crates(&["cribwork-proto"])),
    (
        "cribwork-rpc",
        Uses::Crates(&[
            "cribwork-multiraft",
            "cribwork-placement",
            "cribwork-mvcc",
            "cribwork-auth",
        ]),
    ),
    ("cribwork-kv", Uses::Crates(&["cribwork-rpc"])),
    ("cribwork-pd", Uses::Crates(&["cribwork-rpc"])),
    ("cribwork-feed", Uses::Crates(&["cribwork-kv", "cribwork-pd"])),
    ("cribwork-namespace", Uses::Crates(&["cribwork-engine", "cribwork-proto"])),
    ("cribwork-sort", Uses::Crates(&[])),
    ("cribwork-etcdfile", Uses::Crates(&["cribwork-proto", "cribwork-sort"])),
    (
        "cribwork-etcd",
        Uses::Crates(&["cribwork-kv", "cribwork-pd", "cribwork-namespace", "cribwork-etcdfile"]),
    ),
    (
        "cribwork-client",
        Uses::Crates(&["cribwork-proto", "cribwork-router", "cribwork-runtime", "cribwork-tls"]),
    ),
    ("cribwork-config", Uses::Crates(&["cribwork-etcd", "cribwork-tls"])),
    ("cribwork-security", Uses::Crates(&["cribwork-config"])),
    ("cribwork-net", Uses::Crates(&["cribwork-security", "cribwork-client"])),
    ("cribwork-health", Uses::Crates(&["cribwork-pd", "cribwork-tls"])),
    ("cribwork-workers", Uses::Crates(&["cribwork-security"])),
    ("cribwork-etcdport", Uses::Crates(&["cribwork-net"])),
    (
        "cribwork-server",
        Uses::Crates(&[
            "cribwork-workers",
            "cribwork-etcdport",
            "cribwork-health",
            "cribwork-feed",
        ]),
    ),
    ("cribwork-workload", Uses::Crates(&["cribwork-client", "cribwork-checker"])),
    ("cribwork-backup", Uses::Crates(&["cribwork-client", "cribwork-sort"])),
    (
        "cribwork-transfer",
        Uses::Crates(&["cribwork-backup", "cribwork-namespace", "cribwork-etcdfile"]),
    ),
    ("cribwork-embedded", Uses::Crates(&["cribwork-server"])),
    ("cribwork-console", Uses::Crates(&["cribwork-embedded"])),
    ("cribwork-demo", Uses::Crates(&["cribwork-console", "cribwork-workload"])),
    ("cribwork-telemetry", Uses::Crates(&["cribwork-kv"])),
    ("cribwork-cli", Uses::Crates(&["cribwork-demo", "cribwork-telemetry", "cribwork-transfer"])),
    ("cribwork-examples", Uses::Crates(&["cribwork-client"])),
    ("cribwork-example-embedded", Uses::Crates(&["cribwork-embedded"])),
    ("cribwork-example-ledger", Uses::Crates(&["cribwork-client"])),
    ("cribwork-chaos", Uses::Crates(&["cribwork-checker"])),
    ("cribwork-xtask", Uses::Crates(&[])),
    ("cribwork-fuzz", Uses::Crates(&["cribwork-types"])),
    ("cribwork-testkit", Uses::Crates(&["cribwork-types"])),
    ("cribwork-peers", Uses::Crates(&[])),
    ("cribwork-sim", Uses::Any),
    ("cribwork-tests", Uses::Any),
    ("cribwork-client-tests", Uses::Crates(&[])),
    ("cribwork-benches", Uses::Any),
];

/// External crates that one workspace crate owns: `(external, owner)`. The name stands for itself and
/// for every `name-*`. Dev-dependencies count here: a test that names RocksDB ties itself to it too.
pub const OWNED: &[(&str, &str)] = &[
    ("rocksdb", "cribwork-engine"),
    ("librocksdb-sys", "cribwork-engine"),
    ("openraft", "cribwork-multiraft"),
    ("object_store", "cribwork-backup"),
];

/// What a dependency is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Linked into the crate.
    Normal,
    /// Used by its build script.
    Build,
    /// Used by its tests, examples and benchmarks only.
    Dev,
}

/// A workspace crate as its manifest states it.
#[derive(Clone, Debug)]
pub struct Crate {
    /// Package name.
    pub name: String,
    /// Package name (not the local rename) and kind of each dependency.
    pub dependencies: Vec<(String, Kind)>,
}

/// Checks the workspace at `root`, and returns one message per violation.
///
/// # Errors
/// When `cargo metadata` fails, or a source file cannot be read or parsed.
pub fn check_repository(root: &Path) -> anyhow::Result<Vec<String>> {
    // This works offline, because nothing is resolved.
    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .no_deps()
        .exec()
        .context("cargo metadata failed")?;
    let mut findings = check(&members(&metadata));
    let sources = files::read(root, &files::list(root)?)?;
    for package in &metadata.packages {
        let targets = package.targets.iter().filter(|target| target.is_lib() || target.is_bin());
        let roots =
            targets.filter_map(|it| it.src_path.strip_prefix(&metadata.workspace_root).ok());
        let roots: Vec<String> = roots.map(ToString::to_string).collect();
        findings.extend(folders::check(&package.name, &roots, &sources, folders::CYCLES_ALLOWED)?);
    }
    Ok(findings)
}

fn members(metadata: &Metadata) -> Vec<Crate> {
    let crates = metadata.packages.iter().map(|package| Crate {
        name: package.name.to_string(),
        dependencies: package
            .dependencies
            .iter()
            .map(|dependency| {
                let kind = match dependency.kind {
                    DependencyKind::Build => Kind::Build,
                    DependencyKind::Development => Kind::Dev,
                    _ => Kind::Normal,
                };
                (dependency.name.clone(), kind)
            })
            .collect(),
    });
    crates.collect()
}

/// Checks the dependencies of `crates`, and returns one message per violation, in their order.
pub fn check(crates: &[Crate]) -> Vec<String> {
    let members: BTreeSet<&str> = crates.iter().map(|member| member.name.as_str()).collect();
    let mut findings = Vec::new();
    for member in crates {
        match LAYERS.iter().find(|(name, _)| *name == member.name) {
            Some((_, Uses::Any)) => {}
            Some((_, Uses::Crates(_))) => arrows(member, &members, &mut findings),
            None => findings.push(format!(
                "{}: has no layer; add it to LAYERS in crates/xtask/src/layering.rs",
                member.name
            )),
        }
        owners(member, &mut findings);
    }
    findings.extend(cycle(crates, &members));
    findings
}

fn arrows(member: &Crate, members: &BTreeSet<&str>, findings: &mut Vec<String>) {
    let allowed = closure(&member.name);
    for (to, kind) in &member.dependencies {
        let is_arrow = *kind != Kind::Dev && members.contains(to.as_str());
        if is_arrow && *to != member.name && !allowed.contains(to.as_str()) {
            let listed = allowed.iter().copied().collect::<Vec<_>>().join(", ");
            findings.push(format!(
                "{} -> {to}: not an allowed arrow ({} may use: {})",
                member.name,
                member.name,
                if listed.is_empty() { "no workspace crate" } else { &listed }
            ));
        }
    }
}

/// Returns all crates that `name` may use, following rows transitively.
fn closure(name: &str) -> BTreeSet<&'static str> {
    let row = |name: &str| LAYERS.iter().find(|(row, _)| *row == name).map(|(_, uses)| *uses);
    let mut reached = BTreeSet::new();
    let mut pending = vec![row(name)];
    while let Some(next) = pending.pop() {
        if let Some(Uses::Crates(uses)) = next {
            for &used in uses {
                if reached.insert(used) {
                    pending.push(row(used));
                }
            }
        }
    }
    reached
}

fn owners(member: &Crate, findings: &mut Vec<String>) {
    for (to, _) in &member.dependencies {
        for (external, owner) in OWNED {
            let family = to.strip_prefix(external).is_some_and(|rest| {
                rest.is_empty() || rest.starts_with('-') || rest.starts_with('_')
            });
            if family && member.name != *owner {
                findings.push(format!("{} -> {to}: only {owner} may depend on it", member.name));
            }
        }
    }
}

/// Returns the first cycle of arrows, as `a -> b -> a`. Cargo rejects a cycle too, but later, less
/// clearly, and only for dependencies that are not optional.
fn cycle(crates: &[Crate], members: &BTreeSet<&str>) -> Option<String> {
    let graph: BTreeMap<&str, Vec<&str>> = crates
        .iter()
        .map(|member| {
            let arrows = member.dependencies.iter().filter(|(_, kind)| *kind != Kind::Dev);
            let targets = arrows.map(|(to, _)| to.as_str()).filter(|to| members.contains(to));
            (member.name.as_str(), targets.collect())
        })
        .collect();
    let mut done = BTreeSet::new();
    graph.keys().find_map(|start| visit(start, &graph, &mut Vec::new(), &mut done))
}

fn visit<'a>(
    at: &'a str,
    graph: &BTreeMap<&'a str, Vec<&'a str>>,
    path: &mut Vec<&'a str>,
    done: &mut BTreeSet<&'a str>,
) -> Option<String> {
    if let Some(first) = path.iter().position(|seen| *seen == at) {
        path.push(at);
        return Some(format!("{}: dependency cycle", path[first..].join(" -> ")));
    }
    if !done.contains(at) {
        path.push(at);
        let found = graph.get(at)?.iter().find_map(|to| visit(to, graph, path, done));
        if found.is_some() {
            return found;
        }
        path.pop();
        done.insert(at);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, dependencies: &[(&str, Kind)]) -> Crate {
        Crate {
            name: format!("cribwork-{name}"),
            dependencies: dependencies.iter().map(|(to, kind)| (to.to_string(), *kind)).collect(),
        }
    }

    #[test]
    fn allowed_arrows_pass_directly_and_transitively() {
        let crates = [
            member("types", &[("bytes", Kind::Normal)]),
            member("engine", &[("cribwork-types", Kind::Normal), ("rocksdb", Kind::Normal)]),
            member("multiraft", &[("cribwork-types", Kind::Normal), ("openraft", Kind::Normal)]),
            member("server", &[("cribwork-engine", Kind::Normal)]),
            member("cli", &[("cribwork-engine", Kind::Build)]),
        ];
        assert_eq!(check(&crates), Vec::<String>::new());
    }

    #[test]
    fn a_wrong_arrow_is_named_for_normal_and_build_but_not_dev() {
        for (kind, expected) in [(Kind::Normal, 1), (Kind::Build, 1), (Kind::Dev, 0)] {
            let crates = [member("mvcc", &[("cribwork-engine", kind)]), member("engine", &[])];
            let findings = check(&crates);
            assert_eq!(findings.len(), expected, "{kind:?}: {findings:?}");
            assert!(
                findings.iter().all(|f| f.starts_with("cribwork-mvcc -> cribwork-engine: ")),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn the_checker_itself_uses_no_workspace_crate() {
        let crates = [member("xtask", &[("cribwork-types", Kind::Normal)]), member("types", &[])];
        assert!(check(&crates)[0].contains("may use: no workspace crate"));
    }

    #[test]
    fn tests_and_benches_may_use_any_crate() {
        let crates = [
            member("tests", &[("cribwork-cli", Kind::Normal)]),
            member("benches", &[("cribwork-cli", Kind::Normal)]),
            member("cli", &[]),
        ];
        assert_eq!(check(&crates), Vec::<String>::new());
    }

    #[test]
    fn rocksdb_and_openraft_have_one_owner_each_even_for_tests() {
        let crates = [
            member("server", &[("rocksdb", Kind::Dev), ("openraft-multi", Kind::Normal)]),
            member("engine", &[("rocksdb", Kind::Normal), ("openraft", Kind::Normal)]),
        ];
        assert_eq!(
            check(&crates),
            [
                "cribwork-server -> rocksdb: only cribwork-engine may depend on it",
                "cribwork-server -> openraft-multi: only cribwork-multiraft may depend on it",
                "cribwork-engine -> openraft: only cribwork-multiraft may depend on it",
            ]
        );
    }

    #[test]
    fn a_crate_without_a_row_is_named() {
        assert!(check(&[member("new", &[])])[0].starts_with("cribwork-new: has no layer"));
    }

    #[test]
    fn a_cycle_is_written_out() {
        let crates = [
            member("tests", &[("cribwork-benches", Kind::Normal)]),
            member("benches", &[("cribwork-tests", Kind::Normal)]),
        ];
        assert_eq!(
            check(&crates),
            ["cribwork-benches -> cribwork-tests -> cribwork-benches: dependency cycle"]
        );
    }

    #[test]
    fn rows_are_unique_and_name_only_rows_before_them() {
        for (position, (name, uses)) in LAYERS.iter().enumerate() {
            let lower: Vec<&str> = LAYERS[..position].iter().map(|(row, _)| *row).collect();
            assert!(!lower.contains(name), "{name} has two rows");
            if let Uses::Crates(uses) = uses {
                assert!(uses.iter().all(|used| lower.contains(used)), "{name} uses a higher layer");
            }
        }
    }
}
