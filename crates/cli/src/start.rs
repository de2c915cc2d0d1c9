//! One node in the foreground.

use std::sync::Arc;
use std::time::Duration;

use cribwork_server::{
    Config, LogFormat, Node, NodeOptions, RunningNode, TokioRuntime, tokio_runtime,
};

use crate::args::{Global, LogForm, Serve, Start};
use crate::failure::Failure;
use crate::logging;
use crate::signals::Signals;

/// What a shell reports for a process ended by Ctrl-C.
const INTERRUPTED: i32 = 130;

/// How long threads of a node that has stopped may take to end: one may still be compacting.
const WORKERS_END_MAX: Duration = Duration::from_secs(10);

pub(crate) fn run(global: &Global, command: Serve) -> Result<(), Failure> {
    match command {
        Serve::Start(flags) => start(global, *flags),
    }
}

/// Runs a node until it is told to stop.
fn start(global: &Global, flags: Start) -> Result<(), Failure> {
    let config = settings(global, flags)?;
    let form = match config.log.format {
        LogFormat::Text => LogForm::Human,
        LogFormat::Json => LogForm::Json,
    };
    logging::start(&config.log.level, form)?;
    raise_open_file_limit();
    let tokio =
        tokio_runtime(config.workers).map_err(|error| Failure::system("runtime", &error))?;
    let runtime = TokioRuntime::new(tokio.handle().clone());
    let served = tokio.block_on(serve(config, &runtime));
    // Its tasks and threads use the store, which is closed with the last of them.
    drop(tokio);
    if !runtime.join_workers(WORKERS_END_MAX) {
        tracing::warn!("ending although a thread is still at work");
    }
    served
}

/// Raises the soft limit of open files to the hard one. The usual 1,024 are too few for table files and connections.
fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// Flags, which clap has taken from the environment if they were not given, over the file, over the
/// defaults.
fn settings(global: &Global, flags: Start) -> Result<Config, Failure> {
    let mut config = match &flags.config {
        Some(path) => Config::from_file(path)?,
        None => Config::default(),
    };
    fn set<T>(setting: &mut T, flag: Option<T>) {
        if let Some(flag) = flag {
            *setting = flag;
        }
    }
    set(&mut config.data_dir, flags.data_dir);
    set(&mut config.listen, flags.listen);
    set(&mut config.http, flags.http);
    set(&mut config.join, flags.join);
    set(&mut config.zone, flags.zone);
    set(&mut config.workers, flags.workers);
    set(&mut config.rebuild_damaged, flags.rebuild_damaged);
    set(&mut config.log.level, global.log_level.clone());
    config.advertise = flags.advertise.or(config.advertise);
    config.log.format = match global.log_format {
        Some(LogForm::Human) => LogFormat::Text,
        Some(LogForm::Json) => LogFormat::Json,
        None => config.log.format,
    };
    config.check()?;
    Ok(config)
}

async fn serve(config: Config, runtime: &TokioRuntime) -> Result<(), Failure> {
    let mut signals = Signals::take()?;
    let options = NodeOptions { runtime: Arc::new(runtime.clone()), ..NodeOptions::new(config) };
    let node = tokio::select! {
        started = Node::start(options) => started?,
        () = signals.next() => return Ok(()),
    };
    announce(&node);
    signals.next().await;
    eprintln!("stopping: leaderships move to other nodes; Ctrl-C again stops at once");
    tokio::select! {
        stopped = node.shutdown() => Ok(stopped?),
        () = signals.next() => std::process::exit(INTERRUPTED),
    }
}

fn announce(node: &RunningNode) {
    eprintln!("gRPC on {}, HTTP on {}", node.grpc_addr(), node.http_addr());
    match node.identity() {
        Some((cluster, store)) => eprintln!("store {store} of cluster {cluster}"),
        None => eprintln!(
            "no member of a cluster yet: `cribwork init --endpoints {}` makes one, once all its \
             nodes are started",
            node.advertised()
        ),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::failure::exit;

    fn settings_of(line: &str) -> Result<Config, Failure> {
        let words = ["cribwork", "start"].into_iter().chain(line.split_whitespace());
        let cli = Cli::try_parse_from(words).unwrap();
        let Command::Serve(Serve::Start(flags)) = cli.command else { panic!("{line}") };
        settings(&cli.global, *flags)
    }

    /// Every setting that has a flag, with its values in the file, the environment and the flag.
    const SETTINGS: [(&str, [&str; 3]); 10] = [
        ("data-dir", ["file", "environment", "flag"]),
        ("listen", ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]),
        ("http", ["127.0.0.1:4", "127.0.0.1:5", "127.0.0.1:6"]),
        ("advertise", ["a:1", "a:2", "a:3"]),
        ("join", ["b:1", "b:2", "b:3"]),
        ("zone", ["file", "environment", "flag"]),
        ("rebuild-damaged", ["true", "false", "true"]),
        ("workers", ["2", "3", "4"]),
        ("log.level", ["error", "info", "debug"]),
        ("log.format", ["human", "json", "human"]),
    ];

    /// Tells a process of the test below up to which of the three its settings are given.
    const UP_TO: &str = "SETTINGS_UP_TO";

    /// A file with one of the values of each setting.
    fn file_of(source: usize) -> String {
        let line = |(key, values): &(&str, [&str; 3])| {
            let value = values[source];
            match *key {
                "workers" | "rebuild-damaged" => format!("{key} = {value}\n"),
                "join" => format!("{key} = [{value:?}]\n"),
                "log.format" => format!("{key} = {:?}\n", value.replace("human", "text")),
                _ => format!("{key} = {value:?}\n"),
            }
        };
        SETTINGS.iter().map(line).collect()
    }

    /// Reads the settings in an environment that goes with `source`: its values must have won.
    fn check_winner(source: usize) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cribwork.toml");
        std::fs::write(&path, file_of(0)).unwrap();
        let flag = |(key, values): &(&str, [&str; 3])| {
            format!(" --{}={}", key.replace('.', "-"), values[2])
        };
        let flags: String = SETTINGS.iter().filter(|_| source == 2).map(flag).collect();
        let config = settings_of(&format!("--config {}{flags}", path.display())).unwrap();
        assert_eq!(config, Config::from_toml(&file_of(source)).unwrap());
    }

    /// Each environment is that of a process of its own, which runs this very test.
    #[test]
    fn flags_go_over_the_environment_and_that_over_the_file() {
        if let Ok(source) = std::env::var(UP_TO) {
            return check_winner(source.parse().unwrap());
        }
        for source in 0..3 {
            let mut own = std::process::Command::new(std::env::current_exe().unwrap());
            let name = "start::tests::flags_go_over_the_environment_and_that_over_the_file";
            own.args(["--exact", name]).env(UP_TO, source.to_string());
            for (key, values) in SETTINGS {
                let name = key.replace(['.', '-'], "_").to_uppercase();
                let name = format!("CRIBWORK_{name}");
                match source {
                    0 => own.env_remove(name),
                    _ => own.env(name, values[1]),
                };
            }
            let ended = own.output().unwrap();
            let said = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success() && said.contains("1 passed"), "{source}: {said}");
        }
    }

    #[test]
    fn what_is_given_nowhere_has_its_default() {
        let config = settings_of("--join a:1,b:2 --rebuild-damaged").unwrap();
        assert_eq!(config.join, ["a:1", "b:2"]);
        assert!(config.rebuild_damaged, "the bare flag says yes");
        assert_eq!(config.http, Config::default().http);
    }

    #[test]
    fn a_wildcard_needs_an_address_for_others() {
        let failure = settings_of("--listen 0.0.0.0:20160").unwrap_err();
        assert_eq!(failure.exit, exit::USAGE);
        assert!(failure.message.contains("advertise"), "{failure:?}");
        assert!(settings_of("--listen 0.0.0.0:20160 --advertise db1.example:20160").is_ok());
    }

    #[test]
    fn a_file_that_is_not_there_is_named() {
        let failure = settings_of("--config /nonexistent/cribwork.toml").unwrap_err();
        assert!(failure.message.contains("/nonexistent/cribwork.toml"), "{failure:?}");
    }
}
