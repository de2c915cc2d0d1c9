//! Processes of the `cribwork` binary, with their output in files.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::exact::count_exact_integers;
use crate::poll::wait_until;

/// How long the threads of a process may take to stop. Each first finishes the disk write that it waits for.
const PAUSE_LIMIT: Duration = Duration::from_secs(60);

/// Where cargo puts the binaries of this profile: the tests of a profile run the nodes of the same.
pub(crate) fn build_directory() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    // Cargo keeps the tests at a depth that depends on its version. A copied program has only its own directory.
    let profile = own.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    profile.or(own.parent()).unwrap().to_owned()
}

/// The path of the `cribwork` that is tested.
pub fn binary() -> PathBuf {
    let chosen = std::env::var_os("CRIBWORK_TEST_BINARY");
    let path = chosen.map_or_else(|| build_directory().join("cribwork"), PathBuf::from);
    let missing = "is missing: `make test` builds it; so does `cargo build -p cribwork-cli`";
    assert!(path.exists(), "{} {missing}", path.display());
    path
}

/// A running `cribwork`. Killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    command: String,
    stdout: PathBuf,
    stderr: PathBuf,
    /// The temporary output directory, if this process owns one.
    _directory: Option<TempDir>,
}

impl Process {
    /// Starts `cribwork` with `args`; its output goes to new files.
    pub fn start(args: &[&str]) -> Self {
        Self::start_with_input(args, &[])
    }

    /// As [`Process::start`], with `input` on its stdin.
    pub fn start_with_input(args: &[&str], input: &[u8]) -> Self {
        Self::start_with(args, input, |_| {})
    }

    /// As [`Process::start_with_input`], after `adjust` has changed the command, for example to redirect its output.
    pub fn start_with(args: &[&str], input: &[u8], adjust: impl FnOnce(&mut Command)) -> Self {
        let directory = TempDir::new().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::write(path("stdin"), input).unwrap();
        let stdin = File::open(path("stdin")).unwrap();
        let mut process = Self::spawn(stdin.into(), path("stdout"), path("stderr"), args, adjust);
        process._directory = Some(directory);
        process
    }

    /// Starts `cribwork` with `args`; its output is appended to the given files.
    pub(crate) fn start_into(
        stdout: PathBuf,
        stderr: PathBuf,
        args: &[&str],
        adjust: impl FnOnce(&mut Command),
    ) -> Self {
        Self::spawn(Stdio::null(), stdout, stderr, args, adjust)
    }

    fn spawn(
        stdin: Stdio,
        stdout: PathBuf,
        stderr: PathBuf,
        args: &[&str],
        adjust: impl FnOnce(&mut Command),
    ) -> Self {
        let append = |path: &Path| -> File {
            OpenOptions::new().create(true).append(true).open(path).unwrap()
        };
        let mut command = Command::new(binary());
        command.args(args).stdin(stdin);
        command.stdout(append(&stdout)).stderr(append(&stderr));
        // Tests must not inherit settings from the caller's environment.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("CRIBWORK_")) {
                command.env_remove(name);
            }
        }
        adjust(&mut command);
        let child = command.spawn().unwrap();
        let command = format!("cribwork {}", args.join(" "));
        Self { child, command, stdout, stderr, _directory: None }
    }

    /// Whether it still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Kills the process with SIGKILL, like a crash, and waits for it to exit.
    pub fn kill9(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends a signal: `INT` is what Ctrl-C sends, `TERM` what service managers send.
    ///
    /// After `STOP` it waits until every thread has stopped. The kernel wakes one thread to handle that signal, and the
    /// others keep serving requests until that thread has run.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let sent = Command::new("sh").args(["-c", "kill -s \"$0\" \"$1\"", name, &pid]).status();
        assert!(sent.unwrap().success(), "cannot send {name} to {}", self.command);
        if name == "STOP" {
            wait_until("all threads have stopped", PAUSE_LIMIT, || self.check_stopped());
        }
    }

    fn check_stopped(&self) -> Result<(), String> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        // A thread that has ended meanwhile has no file.
        let mut states =
            threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("stat")).ok());
        states.find(|state| !state.contains(") T ")).map_or(Ok(()), Err)
    }

    /// Its memory, as the system counts it.
    pub fn memory(&self) -> Memory {
        Memory::of(self.child.id())
    }

    /// Waits until it has ended by itself.
    ///
    /// # Panics
    /// If it has not by the deadline.
    #[track_caller]
    pub fn wait(&mut self, deadline: Duration) -> Finished {
        let status = wait_until(&self.command.clone(), deadline, || {
            let ended = self.child.try_wait().unwrap();
            ended.ok_or_else(|| format!("it still runs; its stderr:\n{}", self.stderr()))
        });
        let (command, stdout, stderr) = (self.command.clone(), self.stdout(), self.stderr());
        Finished { command, code: status.code(), stdout, stderr }
    }

    /// What it has written to stdout so far.
    pub fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.stdout_bytes()).into_owned()
    }

    /// The same, byte for byte.
    pub fn stdout_bytes(&self) -> Vec<u8> {
        std::fs::read(&self.stdout).unwrap()
    }

    /// What it has written to stderr so far.
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stderr).unwrap()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already; then there is nothing to do.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Memory of a process, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// In use now.
    pub resident: u64,
    /// The most that was ever in use.
    pub peak: u64,
}

impl Memory {
    /// Of this process, with all tests that run in it.
    pub fn own() -> Self {
        Self::of(std::process::id())
    }

    fn of(process: u32) -> Self {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let bytes = |name: &str| -> u64 {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a line");
            let kib = line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number");
            kib << 10
        };
        Self { resident: bytes("VmRSS:"), peak: bytes("VmHWM:") }
    }
}

/// Runs `cribwork` with `args` to its end.
///
/// # Panics
/// If it has not ended by the deadline.
#[track_caller]
pub fn run(args: &[&str], deadline: Duration) -> Finished {
    Process::start(args).wait(deadline)
}

/// The exit status and output of a finished process.
#[derive(Clone, Debug)]
pub struct Finished {
    command: String,
    /// The exit status; none if a signal ended it.
    pub code: Option<i32>,
    /// Everything from stdout.
    pub stdout: String,
    /// Everything from stderr.
    pub stderr: String,
}

impl Finished {
    /// Checks that it succeeded; gives stdout.
    ///
    /// # Panics
    /// If it did not, with everything that it said.
    #[track_caller]
    pub fn ok(&self) -> &str {
        self.exits(0);
        &self.stdout
    }

    /// Checks that it failed with `code`, saying each of `words` on stderr and nothing on stdout.
    ///
    /// # Panics
    /// If it did not, with everything that it said.
    #[track_caller]
    pub fn fails(&self, code: i32, words: &[&str]) {
        self.exits(code);
        assert!(self.stdout.is_empty(), "a failure prints no data: {self:?}");
        for word in words {
            assert!(self.stderr.contains(word), "{word:?} is not in the message: {self:?}");
        }
    }

    /// Checks that it succeeded and printed one JSON document on one line, and nothing else. Each large integer must
    /// have its string.
    ///
    /// # Panics
    /// If it did not, with everything that it said.
    #[track_caller]
    pub fn json(&self) -> Value {
        let text = self.ok();
        let line = text.strip_suffix('\n').unwrap_or_default();
        assert!(!line.is_empty() && !line.contains('\n'), "not one line: {self:?}");
        let json = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {self:?}"));
        count_exact_integers(&json);
        json
    }

    #[track_caller]
    fn exits(&self, code: i32) {
        let Self { command, stdout, stderr, .. } = self;
        assert!(
            self.code == Some(code),
            "{command}: exit status {:?}, expected {code}\nstdout: {stdout}\nstderr: {stderr}",
            self.code
        );
    }
}
