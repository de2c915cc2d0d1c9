//! Sets `CRIBWORK_COMMIT` to the commit that is being built. It comes from the variable of the same name, from the
//! file that `git archive` fills in, or from the repository. Also sets `CRIBWORK_BUILD`, which says how a profile is used.

use std::path::Path;
use std::process::Command;

const VARIABLE: &str = "CRIBWORK_COMMIT";
/// The length of an abbreviated hash.
const DIGITS: usize = 10;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn from_repository() -> Option<String> {
    // Unpacked sources may lie inside an unrelated repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would run this script in every build while a watched file is missing.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn abbreviate(hash: &str) -> Option<String> {
    let is_hash = !hash.is_empty() && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash.then(|| hash.chars().take(DIGITS).collect())
}

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let commit = abbreviate(&std::env::var(VARIABLE).unwrap_or_default())
        .or_else(|| abbreviate(include_str!("archived-commit").trim()))
        .or_else(|| abbreviate(&from_repository()?));
    println!("cargo::rustc-env={VARIABLE}={}", commit.as_deref().unwrap_or("unknown"));
    // Cargo runs this script again when the flags change.
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let builds = [("profile-use", ", profile-guided"), ("profile-generate", ", instrumented")];
    let build = builds.iter().find(|(flag, _)| flags.contains(flag));
    println!("cargo::rustc-env=CRIBWORK_BUILD={}", build.map_or("", |(_, note)| note));
}
