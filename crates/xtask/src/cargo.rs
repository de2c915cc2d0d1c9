//! Runs cargo from a program that cargo has started.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cargo_metadata::{Message, MetadataCommand};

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
    let mut executables = Vec::new();
    for message in Message::parse_stream(&*built.stdout) {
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
    #[test]
    fn only_the_variables_of_this_package_are_removed() {
        let variables = ["CARGO_PKG_NAME", "CARGO_MANIFEST_DIR", "CARGO_HOME"];
        let cargo = super::command_without_package(variables.map(String::from));
        let is_removed = |name: &str| cargo.get_envs().any(|it| it == (name.as_ref(), None));
        assert!(is_removed("CARGO_PKG_NAME") && is_removed("CARGO_MANIFEST_DIR"));
        assert!(!is_removed("CARGO_HOME"));
    }
}
