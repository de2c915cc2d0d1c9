//! Runs cargo from a program that cargo has started.

use std::collections::BTreeSet;
use std::env;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cargo_metadata::diagnostic::DiagnosticLevel;
use cargo_metadata::{DependencyKind, Message, Metadata, MetadataCommand, Package};

const PROPTEST_SEED: &str = "PROPTEST_RNG_SEED";

/// A built executable with tests.
pub(crate) struct TestExecutable {
    /// What documents write before the path of one of its tests: `PACKAGE::`, or `PACKAGE::TARGET::`.
    pub(crate) prefix: String,
    pub(crate) path: PathBuf,
    /// The directory of its package.
    pub(crate) directory: PathBuf,
}

impl TestExecutable {
    /// The paths of its tests.
    pub(crate) fn list(&self) -> anyhow::Result<Vec<String>> {
        let listed = Command::new(&self.path).arg("--list").stderr(Stdio::inherit()).output();
        let listed = listed.with_context(|| format!("cannot run {}", self.path.display()))?;
        ensure!(listed.status.success(), "{} cannot list its tests", self.path.display());
        let text = String::from_utf8_lossy(&listed.stdout);
        Ok(text.lines().filter_map(|line| Some(line.strip_suffix(": test")?.to_owned())).collect())
    }

    /// The command that runs one of its tests, as cargo would.
    pub(crate) fn command(&self, test: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.args(["--exact", test]).current_dir(&self.directory);
        command.env("CARGO_MANIFEST_DIR", &self.directory);
        // Property tests try the same cases in every run, unless the caller names a seed.
        if env::var_os(PROPTEST_SEED).is_none() {
            command.env(PROPTEST_SEED, "1");
        }
        command
    }
}

/// Builds the test executables of `make test`.
pub(crate) fn build_tests(root: &Path) -> anyhow::Result<Vec<TestExecutable>> {
    build_tests_of(root, &["--tests"])
}

/// Builds the test executables that cargo's flags `targets` select. It always names the whole workspace, because cargo
/// would otherwise choose other features, and compile the dependencies again.
pub(crate) fn build_tests_of(root: &Path, targets: &[&str]) -> anyhow::Result<Vec<TestExecutable>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let built = command()
        .args(["test", "--no-run", "--quiet", "--locked", "--workspace"])
        .args(targets)
        .arg("--message-format=json-render-diagnostics")
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run cargo")?;
    ensure!(built.status.success(), "the tests cannot be built");
    executables_in(&built.stdout, &metadata)
}

/// Builds the test executables of the crate in `crates/NAME`, as a part of the build of `make test`.
///
/// Stable cargo cannot select one package and keep the features of the whole workspace. So this asks for all tests, and
/// the Makefile's wrapper of rustc fails each target that the crate does not need.
pub(crate) fn build_tests_of_crate(root: &Path, name: &str) -> anyhow::Result<Vec<TestExecutable>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let manifest = metadata.workspace_root.join("crates").join(name).join("Cargo.toml");
    let package = metadata.packages.iter().find(|it| it.manifest_path == manifest);
    let package = package.with_context(|| format!("there is no crate in crates/{name}"))?;
    let targets = package.targets.iter().filter(|target| target.test).count();
    ensure!(targets > 0, "`make test` has no tests of {}", package.name);
    let needs = Vec::from_iter(libraries_for_tests(&metadata, package)).join(" ");
    eprintln!("building the tests of {}", package.name);
    let built = command()
        .args(["build", "--quiet", "--locked", "--workspace", "--tests", "--keep-going"])
        .arg("--message-format=json")
        .env("CRIBWORK_UNIT", package.name.as_str())
        .env("CRIBWORK_UNIT_NEEDS", needs)
        .current_dir(root)
        .output()
        .context("cannot run cargo")?;
    let has_compiler_error = print_diagnostics(&built.stdout)?;
    let mut executables = executables_in(&built.stdout, &metadata)?;
    executables.retain(|it| it.prefix.starts_with(&format!("{}::", package.name)));
    let is_complete = executables.len() == targets;
    // Cargo's own output also lists each target that was left out, so it is only the last resort.
    if !is_complete && !has_compiler_error {
        std::io::stderr().write_all(&built.stderr)?;
    }
    ensure!(is_complete, "the tests cannot be built");
    Ok(executables)
}

/// The packages of the workspace that the tests of `package` link, directly or not.
fn libraries_for_tests<'m>(metadata: &'m Metadata, package: &'m Package) -> BTreeSet<&'m str> {
    let mut libraries = BTreeSet::new();
    let mut unvisited: Vec<_> = package.dependencies.iter().collect();
    while let Some(dependency) = unvisited.pop() {
        if let Some(member) = metadata.packages.iter().find(|it| it.name == dependency.name)
            && libraries.insert(member.name.as_str())
        {
            let further = member.dependencies.iter();
            unvisited.extend(further.filter(|it| it.kind != DependencyKind::Development));
        }
    }
    libraries
}

/// Prints the compiler's warnings and errors among cargo's JSON `messages`. Returns true if there is an error.
fn print_diagnostics(messages: &[u8]) -> anyhow::Result<bool> {
    let mut printed = BTreeSet::new();
    let mut has_error = false;
    for message in Message::parse_stream(messages) {
        let Message::CompilerMessage(message) = message? else { continue };
        has_error |= message.message.level == DiagnosticLevel::Error;
        // A library is compiled twice, once with its tests.
        let text = message.message.rendered.unwrap_or_default();
        if printed.insert(text.clone()) {
            eprint!("{text}");
        }
    }
    Ok(has_error)
}

/// The test executables that cargo's JSON `messages` name.
fn executables_in(messages: &[u8], metadata: &Metadata) -> anyhow::Result<Vec<TestExecutable>> {
    let mut executables = Vec::new();
    for message in Message::parse_stream(messages) {
        let Message::CompilerArtifact(artifact) = message? else { continue };
        let Some(path) = artifact.executable.filter(|_| artifact.profile.test) else { continue };
        let mut prefix = format!("{}::", metadata[&artifact.package_id].name);
        if !artifact.target.is_lib() {
            prefix += &format!("{}::", artifact.target.name);
        }
        let directory = artifact.manifest_path.with_file_name("").into();
        executables.push(TestExecutable { prefix, path: path.into(), directory });
    }
    Ok(executables)
}

/// A cargo command without the variables that describe this package. Some build scripts, such as ring's, run again
/// when those change, and the next build would then recompile every crate that depends on them.
pub(crate) fn command() -> Command {
    command_without_package(env::vars_os().filter_map(|(name, _)| name.into_string().ok()))
}

fn command_without_package(variables: impl IntoIterator<Item = String>) -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for name in variables {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}

#[cfg(test)]
mod tests {
    use cargo_metadata::MetadataCommand;

    #[test]
    fn the_tests_of_a_crate_need_its_dependencies_and_not_its_users() {
        let metadata = MetadataCommand::new().no_deps().exec().unwrap();
        let feed = metadata.packages.iter().find(|it| it.name == "cribwork-feed").unwrap();
        let libraries = super::libraries_for_tests(&metadata, feed);
        // A direct dependency, one only for tests, and an indirect one.
        for needed in ["cribwork-kv", "cribwork-testkit", "cribwork-runtime"] {
            assert!(libraries.contains(needed), "{needed}");
        }
        assert!(!libraries.contains("cribwork-server"));
    }

    #[test]
    fn only_the_variables_of_this_package_are_removed() {
        let variables = ["CARGO_PKG_NAME", "CARGO_MANIFEST_DIR", "CARGO_HOME"];
        let cargo = super::command_without_package(variables.map(String::from));
        let is_removed = |name: &str| cargo.get_envs().any(|it| it == (name.as_ref(), None));
        assert!(is_removed("CARGO_PKG_NAME") && is_removed("CARGO_MANIFEST_DIR"));
        assert!(!is_removed("CARGO_HOME"));
    }
}
