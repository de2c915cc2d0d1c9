//! Runs system commands.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

/// Runs a command line, split at spaces, and returns its stdout.
pub(crate) fn run(line: &str) -> anyhow::Result<String> {
    run_args(&line.split_whitespace().collect::<Vec<_>>(), "")
}

/// Runs a command with `input` on stdin.
pub(crate) fn run_args(args: &[&str], input: &str) -> anyhow::Result<String> {
    let [program, arguments @ ..] = args else { bail!("no command") };
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The write fails if the command has closed its stdin.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        bail!("{}: {}: {}", args.join(" "), output.status, message.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Compiles C into the shared library `directory/name.so`.
pub(crate) fn compile_library(directory: &Path, name: &str, text: &str) -> anyhow::Result<PathBuf> {
    require(&[("cc", "gcc")])?;
    let file = |ending| directory.join(name).with_extension(ending);
    let (source, library) = (file("c"), file("so"));
    std::fs::write(&source, text)?;
    let path = |path: &Path| path.display().to_string();
    run_args(
        &[
            "cc",
            "-std=gnu23",
            "-O1",
            "-shared",
            "-fPIC",
            "-o",
            &path(&library),
            &path(&source),
            "-ldl",
        ],
        "",
    )?;
    Ok(library)
}

/// Whether a program is installed.
pub(crate) fn present(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Fails with the name and package of the first program that is not installed.
pub(crate) fn require(programs: &[(&str, &str)]) -> anyhow::Result<()> {
    for (program, package) in programs {
        if !present(program) {
            bail!("{program} is not installed (package {package})");
        }
    }
    Ok(())
}
