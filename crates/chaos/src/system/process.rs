//! One child process with its output in files. Killed when dropped.

use std::fs::OpenOptions;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::system::shell;
use crate::system::stop::Stop;

const PAUSE_LIMIT: Duration = Duration::from_secs(60);

/// A child process.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Process {
    /// Starts `command`; its output is appended to `NAME.out` and `NAME.err` in `directory`.
    pub(crate) fn start(command: Command, directory: &Path, name: &str) -> anyhow::Result<Self> {
        Self::spawn(command, directory, name, Stdio::null(), None)
    }

    /// Starts a shell script, which gets `argument` as `$0`.
    pub(crate) fn script(
        script: &str,
        argument: &str,
        directory: &Path,
        name: &str,
    ) -> anyhow::Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", script, argument]);
        Self::start(command, directory, name)
    }

    /// As [`Self::start`], but stderr is a pipe. Returns the process, and the one that copies the pipe to the file.
    pub(crate) fn start_with_reader(
        command: Command,
        directory: &Path,
        name: &str,
    ) -> anyhow::Result<(Self, Self)> {
        let (output, input) = std::io::pipe()?;
        let mut copy = Command::new("sh");
        copy.args(["-c", "exec cat >&2"]);
        let reader = Self::spawn(copy, directory, name, output.into(), None)?;
        Ok((Self::spawn(command, directory, name, Stdio::null(), Some(input.into()))?, reader))
    }

    fn spawn(
        mut command: Command,
        directory: &Path,
        name: &str,
        stdin: Stdio,
        stderr_pipe: Option<Stdio>,
    ) -> anyhow::Result<Self> {
        let (stdout, stderr) =
            (directory.join(format!("{name}.out")), directory.join(format!("{name}.err")));
        let append = |path: &Path| OpenOptions::new().create(true).append(true).open(path);
        let errors = stderr_pipe.unwrap_or(Stdio::from(append(&stderr)?));
        command.stdin(stdin).stdout(append(&stdout)?).stderr(errors);
        // Its own process group keeps Ctrl-C from it: the harness stops its children in its own order.
        command.process_group(0);
        // The user's settings must not affect the run.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("CRIBWORK_")) {
                command.env_remove(name);
            }
        }
        let child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self { child, stdout, stderr })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if it has exited.
    pub(crate) fn ended(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends SIGSTOP, and waits until it has taken effect. The process keeps running until the thread that the kernel
    /// woke for the signal is scheduled. Other threads are not awaited, because a faulty disk may block them.
    pub(crate) fn pause(&self, stop: &Stop) -> anyhow::Result<()> {
        self.signal("STOP")?;
        stop.wait("the process stops", PAUSE_LIMIT, || {
            let state = std::fs::read_to_string(format!("/proc/{}/stat", self.pid()))?;
            // The run reports a process that has exited when it checks the nodes.
            ensure!(state.contains(") T ") || state.contains(") Z "), "it still runs");
            Ok(())
        })
    }

    /// Sends a signal: `KILL`, `CONT`, `INT` or `TERM`.
    pub(crate) fn signal(&self, name: &str) -> anyhow::Result<()> {
        let pid = self.pid().to_string();
        shell::run_args(&["sh", "-c", "kill -s \"$0\" \"$1\"", name, &pid], "").map(|_| ())
    }

    /// Kills it, and waits until it has exited.
    pub(crate) fn kill9(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn stdout(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stdout).unwrap_or_default()).into_owned()
    }

    pub(crate) fn stderr(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.stderr).unwrap_or_default()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill9();
    }
}

/// Describes an exit status.
pub(crate) fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown exit status".to_owned(),
    }
}
