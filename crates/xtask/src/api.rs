//! Checks that code written against a release's library crates still compiles.
//!
//! - `resolve`, `expand`: read the release's sources, and find its public paths.
//! - `probes`: generates one use of each public item.
//! - `compile`: type-checks those uses against the workspace.
//! - `additions`: finds public items that the last release does not have.
//!
//! The compiler decides what is compatible, so re-exports from other crates and deprecated aliases pass.
//! Not checked: auto traits such as `Send`, `const fn`, generic trait implementations, items behind a cargo
//! feature, and the variants that a macro declares. The generated protobuf code is covered by the wire list
//! in `tests/upgrade`.

#[doc(hidden)]
pub mod additions;
mod compile;
mod expand;
mod probes;
mod resolve;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use cargo_metadata::MetadataCommand;

use self::probes::Probe;
use self::resolve::Release;
use crate::files;
use crate::source::Sources;

/// The releases whose `#[doc(hidden)]` items must keep working too.
const HIDDEN_ITEMS_KEPT: [&str; 2] = ["7855a27", "140a897"];

/// Checks the workspace at `root` against the release `commit`, and returns one message per break.
/// `packages` restricts the check to those packages, unless it is empty.
///
/// # Errors
/// When the commit is missing or cannot be parsed, or the workspace does not compile.
pub fn check_repository(
    root: &Path,
    commit: &str,
    packages: &[String],
) -> anyhow::Result<Vec<String>> {
    let is_hash = commit.len() >= 7 && commit.bytes().all(|digit| digit.is_ascii_hexdigit());
    ensure!(is_hash, "{commit:?} is not a commit hash of at least seven digits");
    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .no_deps()
        .exec()
        .context("cargo metadata failed")?;
    let directory = metadata.target_directory.as_std_path().join("api").join(commit);
    let mut release = Release::parse(&unpack(root, commit, &directory)?)?;
    if !HIDDEN_ITEMS_KEPT.contains(&&commit[..7]) {
        release = release.without_hidden();
    }
    let mut probes = probes::generate(&release);

    let list = format!("tests/upgrade/interfaces/{}.deviations", &commit[..7]);
    let accepted =
        fs::read_to_string(root.join(&list)).with_context(|| format!("cannot read {list}"))?;
    remove_accepted(&mut probes, &accepted).context(list)?;

    let package = |probe: &Probe| probe.owner.replace('_', "-");
    for wanted in packages {
        ensure!(
            probes.iter().any(|it| package(it) == *wanted),
            "the release has no library {wanted}"
        );
    }
    probes.retain(|probe| packages.is_empty() || packages.contains(&package(probe)));
    // A package that was removed is left out here, so that its probes fail.
    let members = metadata.packages.iter().map(|member| member.name.to_string());
    let members: Vec<String> =
        members.filter(|it| probes.iter().any(|p| package(p) == *it)).collect();
    let externs = compile::check_packages(&metadata, &members)?;

    for probe in probes.iter().filter(|probe| probe.code.is_none()) {
        println!("not checked, because it names a private type: {}", probe.name);
    }
    let count = probes.iter().filter(|probe| probe.code.is_some()).count();
    println!("checking {count} uses of the API of {} crates", members.len());
    compile::failures(&probes, &externs, &directory)
}

/// Extracts the crates of `commit` into `directory`, and reads them.
fn unpack(root: &Path, commit: &str, directory: &Path) -> anyhow::Result<Sources> {
    let (archive, source) = (directory.join("source.tar"), directory.join("source"));
    fs::create_dir_all(&source).with_context(|| format!("cannot create {}", source.display()))?;
    let mut git = Command::new("git");
    // As in `files`: the checkout may belong to another user.
    git.args(["-c", "safe.directory=*"]);
    git.current_dir(root).args(["archive", "--output"]).arg(&archive).args([commit, "crates"]);
    ensure!(
        git.status().context("cannot run git")?.success(),
        "git cannot export {commit}; in a shallow clone, run git fetch --unshallow"
    );
    let status = Command::new("tar").current_dir(&source).arg("-xf").arg(&archive).status();
    ensure!(status.context("cannot run tar")?.success(), "tar cannot extract {commit}");
    files::read(&source, &files::list(&source)?)
}

/// Removes the probes that a list of deviations names. Each of its lines is `PROBE # REASON`, a comment,
/// or empty.
fn remove_accepted(probes: &mut Vec<Probe>, list: &str) -> anyhow::Result<()> {
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, _) = line.split_once(" # ").with_context(|| format!("no reason: {line}"))?;
        let before = probes.len();
        probes.retain(|probe| probe.name != name.trim());
        ensure!(probes.len() < before, "the release has no probe {:?}", name.trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
