//! One node: its process, and its own disk and clock.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::system::clock::Clock;
use crate::system::disk::Disk;
use crate::system::eio::FailingDisk;
use crate::system::http;
use crate::system::process::{Process, describe_status};
use crate::system::sick::SickCalls;
use crate::system::stop::Stop;

const HTTP_LIMIT: Duration = Duration::from_millis(500);
const METRICS_LIMIT: Duration = Duration::from_secs(3);

/// A node, running or not. `process` comes first, so that it is killed before its resources are dropped.
#[derive(Debug)]
pub(crate) struct Node {
    process: Option<Process>,
    /// The process that reads its stderr, if that is a pipe.
    pub(crate) log_reader: Option<Process>,
    pub(crate) disk: Option<Disk>,
    pub(crate) clock: Option<Clock>,
    pub(crate) failing: Option<FailingDisk>,
    pub(crate) sick: Option<SickCalls>,
    pub(crate) setup: Setup,
}

/// The parameters that a node is started with.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) binary: PathBuf,
    /// Where its output goes.
    pub(crate) directory: PathBuf,
    pub(crate) data: PathBuf,
    pub(crate) name: String,
    pub(crate) listen: String,
    pub(crate) http: String,
    pub(crate) join: String,
    /// The command prefix that enters its network namespace.
    pub(crate) enter: Vec<String>,
    /// Libraries to preload.
    pub(crate) preload: Vec<String>,
    /// The address of its etcd port, if it has one.
    pub(crate) etcd: Option<String>,
    /// More flags of `start`.
    pub(crate) flags: Vec<String>,
    pub(crate) has_log_reader: bool,
}

impl Node {
    /// A node that has not been started.
    pub(crate) fn new(setup: Setup) -> Self {
        Self {
            process: None,
            log_reader: None,
            disk: None,
            clock: None,
            failing: None,
            sick: None,
            setup,
        }
    }

    /// Starts the process. It may exit immediately.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        let setup = &self.setup;
        let data = setup.data.display().to_string();
        let mut line: Vec<String> = setup.enter.clone();
        let mut variables: Vec<String> = Vec::new();
        if !setup.preload.is_empty() {
            variables.push(format!("LD_PRELOAD={}", setup.preload.join(":")));
        }
        let clock = self.clock.iter().flat_map(Clock::environment);
        let failing = self.failing.iter().map(FailingDisk::environment);
        let sick = self.sick.iter().flat_map(SickCalls::environment);
        variables.extend(
            clock.chain(failing).chain(sick).map(|(name, value)| format!("{name}={value}")),
        );
        // Uses `env`, so that the libraries are not preloaded into the prefix command.
        line.push("env".to_owned());
        line.extend(variables);
        line.push(setup.binary.display().to_string());
        // Real machines run several workers, which is not the default below four cores.
        let flags = ["start", "--workers", "3", "--data-dir", &data, "--listen", &setup.listen];
        line.extend(flags.map(str::to_owned));
        line.extend(["--http", &setup.http, "--join", &setup.join].map(str::to_owned));
        line.extend(setup.etcd.iter().map(|address| format!("--etcd-listen={address}")));
        line.extend_from_slice(&setup.flags);
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]);
        if setup.has_log_reader {
            let (node, reader) =
                Process::start_with_reader(command, &setup.directory, &setup.name)?;
            (self.process, self.log_reader) = (Some(node), Some(reader));
        } else {
            self.process = Some(Process::start(command, &setup.directory, &setup.name)?);
        }
        Ok(())
    }

    fn running(&mut self) -> anyhow::Result<&mut Process> {
        let name = &self.setup.name;
        self.process.as_mut().with_context(|| format!("{name} is not running"))
    }

    pub(crate) fn pid(&mut self) -> anyhow::Result<u32> {
        Ok(self.running()?.pid())
    }

    pub(crate) fn signal(&mut self, name: &str) -> anyhow::Result<()> {
        self.running()?.signal(name)
    }

    pub(crate) fn pause(&mut self, stop: &Stop) -> anyhow::Result<()> {
        self.running()?.pause(stop)
    }

    /// Kills the process, if it is running.
    pub(crate) fn kill9(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill9();
        }
    }

    /// The exit status, if the process has exited by itself.
    pub(crate) fn ended(&mut self) -> anyhow::Result<Option<String>> {
        let Some(process) = &mut self.process else { return Ok(None) };
        Ok(process.ended()?.map(describe_status))
    }

    /// Restarts the node if it has exited or was killed. Returns the exit status if it exited by itself.
    pub(crate) fn restart_if_down(&mut self) -> anyhow::Result<Option<String>> {
        let ended = self.ended()?;
        if ended.is_some() || self.process.is_none() {
            self.kill9();
            self.start()?;
        }
        Ok(ended)
    }

    /// Sends SIGTERM and waits. Fails unless the node exits in time with status 0.
    pub(crate) fn terminate(&mut self, stop: &Stop, limit: Duration) -> anyhow::Result<()> {
        let process = self.running()?;
        process.signal("TERM")?;
        let ended = stop.wait("SIGTERM", limit, || process.ended()?.context("still running"));
        let name = &self.setup.name;
        let status = ended.with_context(|| format!("{name} did not exit after SIGTERM"))?;
        self.process = None;
        match status.success() {
            true => Ok(()),
            false => bail!("{name} exited with {} after SIGTERM", describe_status(status)),
        }
    }

    /// Its stderr, over all incarnations.
    pub(crate) fn log(&self) -> String {
        let path = self.setup.directory.join(format!("{}.err", self.setup.name));
        String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
    }

    /// Fails unless `/ready` returns 200.
    pub(crate) fn ready(&mut self) -> anyhow::Result<()> {
        let name = self.setup.name.clone();
        if let Some(how) = self.ended()? {
            bail!("{name} has exited: {how}");
        }
        http::get(&self.setup.http, "/ready", HTTP_LIMIT).context(name).map(drop)
    }

    /// The value of a metric without labels.
    pub(crate) fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let text = http::get(&self.setup.http, "/metrics", METRICS_LIMIT)?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("{} has no metric {name}", self.setup.name))?.parse()?)
    }
}
