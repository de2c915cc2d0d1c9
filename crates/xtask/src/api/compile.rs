//! Type-checks probes against the workspace.
//!
//! rustc is run directly on the metadata files that `cargo check` produces. A scratch package would resolve
//! other features than the workspace does, and so compile the dependencies, RocksDB included, again.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, bail, ensure};
use cargo_metadata::diagnostic::{Diagnostic, DiagnosticLevel};
use cargo_metadata::semver::Version;
use cargo_metadata::{Artifact, Message, Metadata};

use super::probes::Probe;

/// The compiled crates that rustc needs for the probes.
#[derive(Default)]
pub(super) struct Externs {
    /// The metadata file or procedural macro of each crate that the probes may name.
    pub(super) named: BTreeMap<String, PathBuf>,
    /// Where rustc finds the crates that those depend on. Cargo gives each crate its own directory.
    pub(super) directories: BTreeSet<PathBuf>,
}

/// Runs `cargo check` on `packages`. The probes may name the workspace's crates and their direct dependencies.
pub(super) fn check_packages(metadata: &Metadata, packages: &[String]) -> anyhow::Result<Externs> {
    let output = crate::cargo::command()
        .args(["check", "--locked", "--message-format=json-render-diagnostics"])
        .args(packages.iter().map(|package| format!("--package={package}")))
        .arg(format!("--target-dir={}", metadata.target_directory))
        .current_dir(&metadata.workspace_root)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "the workspace does not compile");
    let mut externs = Externs::default();
    for message in Message::parse_stream(&output.stdout[..]) {
        let Message::CompilerArtifact(artifact) = message? else { continue };
        let directories = artifact.filenames.iter().filter_map(|file| file.parent());
        externs.directories.extend(directories.map(PathBuf::from));
        // A library with an `.rlib` was built for a build script, and is not the one that was checked.
        if let [file] = &artifact.filenames[..]
            && (artifact.target.is_proc_macro() || file.extension() == Some("rmeta"))
            && !artifact.target.is_bin()
            && is_direct(metadata, &artifact)
        {
            externs.named.insert(artifact.target.name.replace('-', "_"), file.into());
        }
    }
    Ok(externs)
}

/// Whether an artifact is a workspace member, or a dependency of one in the version that it asks for.
fn is_direct(metadata: &Metadata, artifact: &Artifact) -> bool {
    // The id of a registry's package ends in `#NAME@VERSION`.
    let id = artifact.package_id.repr.rsplit('#').next().and_then(|it| it.split_once('@'));
    let mut dependencies = metadata.packages.iter().flat_map(|package| &package.dependencies);
    metadata.workspace_members.contains(&artifact.package_id)
        || id.is_some_and(|(name, version)| {
            let version = Version::parse(version);
            dependencies
                .any(|it| it.name == name && version.as_ref().is_ok_and(|v| it.req.matches(v)))
        })
}

/// Returns `NAME: ERROR` for each probe that does not compile, and leaves the program in `directory`.
pub(super) fn failures(
    probes: &[Probe],
    externs: &Externs,
    directory: &Path,
) -> anyhow::Result<Vec<String>> {
    let file = directory.join("probes.rs");
    let mut failed: BTreeMap<usize, String> = BTreeMap::new();
    // An error in an early pass of rustc hides those of later passes, so failed probes are removed and the
    // rest is compiled again. Probe `n` is on line `n + 1`.
    loop {
        let lines = probes.iter().enumerate().map(|(at, Probe { name, code, .. })| {
            let code = code.as_deref().filter(|_| !failed.contains_key(&at)).unwrap_or_default();
            format!("mod p{at} {{ {code} }} // {name}\n")
        });
        fs::write(&file, lines.collect::<String>()).context("cannot write the probes")?;
        let Err(output) = rustc(&file, externs)? else { break };
        let known = failed.len();
        let errors = output.lines().filter_map(|it| serde_json::from_str::<Diagnostic>(it).ok());
        for error in errors.filter(|it| it.level == DiagnosticLevel::Error) {
            if let Some(span) = error.spans.iter().find(|span| Path::new(&span.file_name) == file) {
                // "mismatched types" names the types only in its label.
                let label = span.label.as_ref().filter(|label| label.starts_with("expected"));
                let label = label.map(|label| format!(" ({label})"));
                let message = error.message.clone() + &label.unwrap_or_default();
                failed.entry(span.line_start - 1).or_insert(message);
            }
        }
        if failed.len() == known {
            bail!("rustc failed outside the probes:\n{output}");
        }
    }
    Ok(failed.iter().map(|(at, error)| format!("{}: {error}", probes[*at].name)).collect())
}

/// Type-checks `file`. The inner error holds the diagnostics, as one JSON object per line.
fn rustc(file: &Path, externs: &Externs) -> anyhow::Result<Result<(), String>> {
    let mut command = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command.args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=json"]);
    command.arg("--cap-lints=allow").arg("-o").arg(file.with_extension("rmeta")).arg(file);
    let directories = externs.directories.iter().map(|it| ("-L", "dependency", it));
    let named = externs.named.iter().map(|(name, path)| ("--extern", name.as_str(), path));
    for (flag, key, path) in directories.chain(named) {
        let mut value = OsString::from(format!("{key}="));
        value.push(path);
        command.arg(flag).arg(value);
    }
    let output = command.output().context("cannot run rustc")?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok(if output.status.success() { Ok(()) } else { Err(errors) })
}
