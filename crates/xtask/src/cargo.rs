//! Runs cargo from a program that cargo has started.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use cargo_metadata::{Message, MetadataCommand};

/// A built executable with tests.
pub(crate) struct TestExecutable {
    /// What documents write before the path of one of its tests: `PACKAGE::`, or `PACKAGE::TARGET::`.
    pub(crate) prefix: String,
    pub(crate) path: PathBuf,
    /// The directory of its package.
    pub(crate) directory: PathBuf,
}

/// Builds what `make test-build` builds, and returns the test executables.
pub(crate) fn build_tests(root: &Path) -> anyhow::Result<Vec<TestExecutable>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let built = command()
        .args(["build", "--locked", "--workspace", "--bins", "--tests"])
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
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}

#[cfg(test)]
mod tests {
    /// `cargo test` sets the same variables as `cargo run`.
    #[test]
    fn only_the_variables_of_this_package_are_removed() {
        let cargo = super::command();
        let is_removed = |name: &str| cargo.get_envs().any(|it| it == (name.as_ref(), None));
        assert!(is_removed("CARGO_PKG_NAME") && is_removed("CARGO_MANIFEST_DIR"));
        assert!(!is_removed("CARGO_HOME"));
    }
}
