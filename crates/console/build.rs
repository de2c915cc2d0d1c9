//! Bundles `ui/` into `OUT_DIR/bundle`. It works on a copy, because a build must not write into its sources.
//!
//! If bundling fails, the bundle is a page that says how to get the console, unless `CRIBWORK_REQUIRE_CONSOLE` is 1.

use std::error::Error;
use std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};

const REQUIRE: &str = "CRIBWORK_REQUIRE_CONSOLE";
const FILES: [&str; 5] = ["index.html", "app.js", "app.css", "icon.svg", "licenses.txt"];
/// Written by npm and its scripts, and not needed for the bundle. Watching them would rebuild the binary after each check.
const OUTPUTS: [&str; 4] = ["node_modules", "generated", ".test", "dist"];
/// Lines of a failed program's output that are shown.
const OUTPUT_LINES_MAX: usize = 20;

type Outcome = Result<(), Box<dyn Error>>;

fn watch(path: &Path) {
    println!("cargo::rerun-if-changed={}", path.display());
}

/// The entries of a directory, without the [`OUTPUTS`].
fn sources(directory: &Path) -> io::Result<Vec<DirEntry>> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| OUTPUTS.iter().all(|output| entry.file_name() != *output));
    Ok(entries)
}

/// Creates a directory, or removes everything but the [`OUTPUTS`] from it.
fn clear(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    sources(directory)?.iter().map(DirEntry::path).try_for_each(|path| match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    })
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    clear(to)?;
    sources(from)?.iter().try_for_each(|entry| copy(&entry.path(), &to.join(entry.file_name())))
}

/// Runs a program in `work`. After a failure, it tells cargo when to try again.
fn run(command: &mut Command, work: &Path) -> Outcome {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.current_dir(work).output().map_err(|error| {
        watch_for_new_programs();
        format!("cannot run {program}: {error}")
    })?;
    if output.status.success() {
        return Ok(());
    }
    // The cause may be the network. Cargo reruns this script in every build while a watched file is missing.
    watch(&work.join("missing"));
    Err(format!("{program} failed:\n{}", String::from_utf8_lossy(&output.stderr)).into())
}

/// Reruns this script once a program is installed. Rerunning it always would relink the binary in every build.
fn watch_for_new_programs() {
    println!("cargo::rerun-if-env-changed=PATH");
    for directory in env::split_paths(&env::var_os("PATH").unwrap_or_default()) {
        // Cargo scans a watched directory recursively, and other entries of PATH can be large trees.
        if directory.is_dir() && (directory.ends_with("bin") || directory.ends_with("shims")) {
            watch(&directory);
        }
    }
}

/// Installs the packages, unless those of this lock file are there.
fn install(work: &Path) -> Outcome {
    let lock = fs::read(work.join("package-lock.json"))?;
    // `npm ci` empties this directory first, so a failed run leaves no stamp.
    let stamp = work.join("node_modules/installed-lock.json");
    if fs::read(&stamp).is_ok_and(|installed| installed == lock) {
        return Ok(());
    }
    let mut npm = Command::new("npm");
    npm.args(["ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund"]);
    run(npm.args(["--no-update-notifier", "--fetch-retries=1"]), work)?;
    Ok(fs::write(stamp, lock)?)
}

fn bundle(work: &Path, target: &Path) -> Outcome {
    install(work)?;
    run(Command::new("node").arg("build.mjs").arg(target), work)?;
    match FILES.iter().find(|name| !target.join(name).is_file()) {
        Some(name) => Err(format!("build.mjs did not write {name}").into()),
        None => Ok(()),
    }
}

fn main() -> Result<ExitCode, Box<dyn Error>> {
    // Read at run time, because clones may share a target directory.
    let ui = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("ui");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let (work, target) = (out.join("ui"), out.join("bundle"));
    for entry in sources(&ui)? {
        watch(&entry.path());
    }
    copy(&ui, &work)?;
    clear(&target)?;
    let Err(error) = bundle(&work, &target) else { return Ok(ExitCode::SUCCESS) };

    println!("cargo::rerun-if-env-changed={REQUIRE}");
    if env::var(REQUIRE).is_ok_and(|value| value == "1") {
        eprintln!("{REQUIRE} is 1, and the console cannot be bundled: {error}");
        return Ok(ExitCode::FAILURE);
    }
    println!("cargo::warning=building without the web console, which needs Node.js and npm");
    for line in error.to_string().lines().take(OUTPUT_LINES_MAX) {
        println!("cargo::warning={line}");
    }
    FILES.iter().try_for_each(|name| fs::write(target.join(name), ""))?;
    fs::write(target.join("index.html"), include_str!("unbundled.html"))?;
    Ok(ExitCode::SUCCESS)
}
