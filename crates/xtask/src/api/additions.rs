//! Keeps new public API deliberate, because a released item must work in every later release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use cargo_metadata::MetadataCommand;

use super::resolve::Release;
use super::{probes, unpack};
use crate::files;

const RELEASES: &str = "tests/upgrade/releases.txt";
/// The paths that the next release adds for its users.
const INTENDED: &str = "tests/upgrade/interfaces/unreleased.txt";

/// Compares the workspace at `root` with the last release, and returns one message per violation.
///
/// # Errors
/// When the release's commit is missing, or a source file cannot be parsed.
pub fn check_repository(root: &Path) -> anyhow::Result<Vec<String>> {
    if !root.join(".git").exists() {
        println!("not checked: unpacked sources do not have the last release");
        return Ok(Vec::new());
    }
    let sources = files::read(root, &files::list(root)?)?;
    let entries = |file: &str| {
        let text = sources.get(file).with_context(|| format!("cannot read {file}"))?;
        anyhow::Ok(text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')))
    };
    let commit = entries(RELEASES)?.next_back().context("no release is listed")?;
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let directory = metadata.target_directory.as_std_path().join("api").join(commit);
    let released = Release::parse(&unpack(root, commit, &directory)?)?;
    Ok(check(&released, Release::parse(&sources)?, &entries(INTENDED)?.collect()))
}

fn check(released: &Release, current: Release, intended: &BTreeSet<&str>) -> Vec<String> {
    let old: BTreeSet<String> = probe_names(released).into_iter().flatten().collect();
    let mut new = probe_names(&current.without_hidden());
    new.retain(|names| !names.iter().any(|name| old.contains(name)));
    let (mut added, mut findings) = (BTreeSet::new(), Vec::new());
    for (kind, path) in new.iter().filter_map(|names| names[0].split_once(' ')) {
        match kind {
            "literal" | "match" => findings.push(format!(
                "{path} could never be extended: make it #[non_exhaustive], or give it a private field"
            )),
            // A released re-export may become an alias.
            "use" | "call" | "type" if !old.contains(&format!("use {path}")) => _ = added.insert(path),
            _ => {}
        }
    }
    findings.extend(added.difference(intended).map(|path| {
        format!("{path} is new public API: make it pub(crate) or #[doc(hidden)], or add it to {INTENDED}")
    }));
    findings.extend(
        intended
            .difference(&added)
            .map(|path| format!("{path} is not new: remove it from {INTENDED}")),
    );
    findings
}

/// The name of each probe, once for each public path of its item. Another path thus adds no members to the API.
fn probe_names(release: &Release) -> Vec<Vec<String>> {
    let items: BTreeMap<&str, _> =
        release.public.values().map(|paths| (&*paths[0], paths)).collect();
    let with_each_path = |name: &str| {
        let (kind, path) = name.split_once(' ').filter(|(kind, _)| *kind != "use")?;
        let mut splits = (0..=path.len()).rev().filter_map(|at| path.split_at_checked(at));
        let (paths, member) = splits.find_map(|(item, member)| Some((items.get(item)?, member)))?;
        Some(paths.iter().map(|item| format!("{kind} {item}{member}")).collect())
    };
    let names = probes::generate(release).into_iter().map(|probe| probe.name);
    names.map(|name| with_each_path(&name).unwrap_or_else(|| vec![name])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str = "pub struct Old { pub a: u8 }";

    /// The findings, without their hints, after `code` is added to a released crate.
    fn findings(code: &str, intended: &[&str]) -> Vec<String> {
        let parse = |text: &str| {
            Release::parse(&crate::source::sources(&[("crates/a/src/lib.rs", text)])).unwrap()
        };
        let current = parse(&format!("{RELEASED} {code}"));
        let found = check(&parse(RELEASED), current, &intended.iter().copied().collect());
        found.iter().map(|it| it.split(": ").next().unwrap().replace("cribwork_a::", "")).collect()
    }

    #[test]
    fn a_new_public_item_must_be_listed() {
        let code = "pub fn open() {} impl Old { pub fn get(&self) {} }";
        assert_eq!(findings(code, &[]), ["Old::get is new public API", "open is new public API"]);
        let listed = ["cribwork_a::open", "cribwork_a::Old::get", "cribwork_a::Old"];
        assert_eq!(findings(code, &listed), ["Old is not new"]);
    }

    #[test]
    fn private_and_hidden_items_are_not_api() {
        let code = "pub(crate) fn a() {} #[doc(hidden)] pub mod b { pub enum B {} }
            mod c { #[doc(hidden)] pub struct C; impl C { pub fn get() {} } } pub use c::C;
            impl Old { #[doc(hidden)] pub fn d() {} }";
        assert_eq!(findings(code, &[]), [""; 0]);
    }

    #[test]
    fn a_new_type_must_be_extensible() {
        let of = |code| findings(code, &["cribwork_a::New"]);
        assert_eq!(of("pub enum New {}"), ["New could never be extended"]);
        assert_eq!(of("pub struct New;"), ["New could never be extended"]);
        assert_eq!(
            [of("#[non_exhaustive] pub enum New {}"), of("pub struct New(u8);")],
            [[""; 0]; 2]
        );
    }
}
