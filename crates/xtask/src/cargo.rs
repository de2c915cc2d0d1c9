//! Runs cargo from a program that cargo has started.

use std::env;
use std::process::Command;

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
