//! The entry point: parses the arguments, dispatches the command and returns its exit status.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;

use clap::FromArgMatches;
use cribwork_server::{TokioRuntime, tokio_runtime};

use crate::args::{
    Backup, Cert, Cli, Command, ConfigCommand, Format, Global, Inspect, LogStyle, RuleCommand,
    Workload, help, spelling, surprises,
};
use crate::commands::{
    backup, cert, completion, config, console, data, debug, demo, etcd, explain, feed, init,
    inspect, keyspace, man, operators, ranges, rights, rotate_key, rule, start, store, tikv,
    timestamp, verify, workload,
};
use crate::context::deadline::{Kind, within};
use crate::context::{Context, preflight, tls};
use crate::output::failure::{Failure, exit};
use crate::output::{logging, shorten, stderr_line, warn};

/// Runs the command line of this process and returns its exit status.
pub fn main() -> ExitCode {
    let _flush = logging::FlushOnDrop;
    match execute(std::env::args_os()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(early) => {
            early.report();
            early.status().into()
        }
    }
}

/// Why a command line did not run to completion.
enum EarlyExit {
    /// The arguments are invalid, or ask for help or the version.
    Arguments(clap::Error),
    /// The command failed. The failure is reported in this format.
    Failed(Failure, Format),
}

impl EarlyExit {
    fn status(&self) -> u8 {
        match self {
            // Help and version requests succeed; any other parse error is a usage error.
            EarlyExit::Arguments(error) if !error.use_stderr() => 0,
            EarlyExit::Arguments(_) => exit::USAGE,
            EarlyExit::Failed(failure, _) => failure.exit,
        }
    }

    fn report(&self) {
        match self {
            EarlyExit::Arguments(error)
                if error.use_stderr()
                    && shorten::message(&error.to_string()) != error.to_string() =>
            {
                stderr_line(shorten::message(&error.to_string()).trim_end());
            }
            // Printing fails if the reader has closed the pipe, which is not worth reporting.
            EarlyExit::Arguments(error) => drop(error.print()),
            EarlyExit::Failed(failure, format) => failure.report(*format),
        }
    }
}

/// Runs a command line. The first word is the program name.
fn execute(words: impl IntoIterator<Item = OsString>) -> Result<(), EarlyExit> {
    let matches = help::parse(words.into_iter().collect()).map_err(EarlyExit::Arguments)?;
    let cli = Cli::from_arg_matches(&matches).map_err(EarlyExit::Arguments)?;
    surprises::of_arguments(&matches).iter().for_each(|it| warn(&cli.global, it));
    let format = cli.global.output;
    let keys = spelling::typed_keys(&matches);
    let takes_bounds = matches!(cli.command, Command::Ranges { .. } | Command::Split { .. });
    let advice = if takes_bounds { spelling::for_bound } else { spelling::for_escapes };
    keys.iter().filter_map(|key| advice(key)).for_each(|it| warn(&cli.global, &it));
    run(cli).map_err(|failure| EarlyExit::Failed(data::with_spelling(failure, &keys), format))
}

fn run(Cli { global, command }: Cli) -> Result<(), Failure> {
    if global.keyspace.is_some() {
        keyspace::check(&command)?;
    }
    match command {
        Command::Serve(command) => start::run(&global, command),
        Command::Demo(flags) => {
            log(&global, "warn")?;
            logging::start_queue()?;
            demo::demo(&global, &flags)
        }
        Command::Store(command) => {
            log(&global, "warn")?;
            store::store(&global, &command)
        }
        Command::Completion { shell } => completion::completion(shell),
        Command::Man { directory } => man::man(&directory),
        mut command => {
            if let Some(why) = &global.endpoints_error
                && uses_endpoints(&command)
            {
                return Err(Failure::usage(why, "use comma-separated HOST:PORT addresses"));
            }
            log(&global, "warn")?;
            let tokio = tokio_runtime(1).map_err(|error| Failure::system("runtime", &error))?;
            let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
            let tls =
                if uses_endpoints(&command) { tls::load(&global.certificates)? } else { None };
            let mut context = Context { global, runtime, tls };
            let outcome = tokio
                .block_on(keyspace::apply(&mut context, &mut command))
                .and_then(|()| tokio.block_on(dispatch(&context, command)));
            // Dropping the runtime would wait for a DNS lookup that hangs.
            tokio.shutdown_background();
            outcome
        }
    }
}

fn uses_endpoints(command: &Command) -> bool {
    !matches!(
        command,
        Command::Workload(Workload::Check(_))
            | Command::Timestamp { time: Some(_) }
            | Command::Cert(
                Cert::Init { .. }
                    | Cert::Node { .. }
                    | Cert::User { .. }
                    | Cert::Check { .. }
                    | Cert::List { revoked: false }
            )
            | Command::Backup(
                Backup::List { .. }
                    | Backup::Prune { .. }
                    | Backup::Keygen { .. }
                    | Backup::Verify { against: false, .. }
            )
    )
}

fn log(global: &Global, default: &str) -> Result<(), Failure> {
    let level = global.log_level.as_deref().unwrap_or(default);
    logging::start(level, global.log_format.unwrap_or(LogStyle::Human))
}

async fn dispatch(context: &Context, command: Command) -> Result<(), Failure> {
    let kind = match command {
        // These report on unresponsive endpoints, so they manage their own deadline.
        Command::Inspect(command @ (Inspect::Status | Inspect::Nodes)) => {
            return preflight::run_with_preflight(context, inspect::inspect(context, command))
                .await;
        }
        Command::Inspect(command) => return inspect::inspect(context, command).await,
        Command::Console => return console::console(context).await,
        Command::Debug(command) => return debug::debug(context, command).await,
        // These read their input before their deadline starts.
        Command::Kv(kv) => return data::kv(context, kv).await,
        Command::Txn(txn) => return data::txn(context, txn).await,
        // These check their location first, and some need no cluster.
        Command::Backup(command) => return backup::backup(context, command).await,
        Command::Restore(flags) => return backup::restore(context, flags).await,
        // These check their arguments first, and `follow` has no deadline.
        Command::Feed(command) => return feed::feed(context, command).await,
        // Most of these need no cluster.
        Command::Timestamp { time } => return timestamp::timestamp(context, time).await,
        Command::Cert(command) => return cert::cert(context, command).await,
        // These check their arguments first.
        Command::Etcd(command) => return etcd::etcd(context, command).await,
        Command::Keyspace(command) => return keyspace::keyspace(context, command).await,
        Command::Tikv(command) => return tikv::tikv(context, command).await,
        Command::User(command) => return rights::user(context, command).await,
        Command::Role(command) => return rights::role(context, command).await,
        Command::Workload(check @ Workload::Check(_)) => {
            return workload::workload(context, check).await;
        }
        Command::Workload(_) => Kind::Stream,
        Command::Init(_) => Kind::Init,
        Command::Verify { .. } | Command::Ranges { .. } => Kind::BulkRead,
        Command::Split { .. }
        | Command::RotateKey
        | Command::TransferLeader { .. }
        | Command::Rule(RuleCommand::Set(_) | RuleCommand::Delete { .. })
        | Command::Config(ConfigCommand::Set { .. } | ConfigCommand::Reset { .. }) => Kind::Write,
        Command::MoveReplica { .. }
        | Command::Merge { .. }
        | Command::Scatter { .. }
        | Command::Drain { .. }
        | Command::Decommission { .. } => Kind::Move,
        _ => Kind::Read,
    };
    within(context, kind, run_on_cluster(context, command)).await
}

async fn run_on_cluster(context: &Context, command: Command) -> Result<(), Failure> {
    match command {
        Command::Init(init) => init::init(context, init).await,
        Command::Ranges { from, raw, limit } => ranges::ranges(context, from, raw, limit).await,
        Command::Range { id } => ranges::range(context, id).await,
        Command::Split { key, raw: false } => ranges::split(context, key).await,
        Command::Split { key, raw: true } => ranges::split_raw(context, key).await,
        Command::TransferLeader { id, store } => ranges::transfer_leader(context, id, store).await,
        Command::MoveReplica { id, from, to } => operators::replica(context, id, from, to).await,
        Command::Merge { id } => operators::merge(context, id).await,
        Command::Scatter { ids, all: _ } => operators::scatter(context, ids).await,
        Command::Drain { node, undo } => operators::drain(context, node, undo).await,
        Command::Decommission { node } => operators::decommission(context, node).await,
        Command::Explain(subject) => explain::explain(context, subject).await,
        Command::Config(command) => config::config(context, command).await,
        Command::Rule(command) => rule::rule(context, command).await,
        Command::Verify { range } => verify::verify(context, range).await,
        Command::Workload(workload) => workload::workload(context, workload).await,
        Command::RotateKey => rotate_key::rotate_key(context).await,
        Command::Whoami => rights::whoami(context).await,
        Command::Demo(_)
        | Command::Debug(_)
        | Command::Cert(_)
        | Command::User(_)
        | Command::Role(_)
        | Command::Console
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Etcd(_)
        | Command::Tikv(_)
        | Command::Keyspace(_)
        | Command::Feed(_)
        | Command::Serve(_)
        | Command::Store(_)
        | Command::Completion { .. }
        | Command::Man { .. }
        | Command::Inspect(_)
        | Command::Timestamp { .. }
        | Command::Kv(_)
        | Command::Txn(_) => unreachable!("`run` and `dispatch` handle them"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(line: &str) -> u8 {
        let words = std::iter::once("cribwork").chain(line.split_whitespace()).map(OsString::from);
        execute(words).map_or_else(|early| early.status(), |()| 0)
    }

    #[test]
    fn wrong_usage_is_64() {
        for line in [
            "",
            "frobnicate",
            "status --frobnicate",
            "workload ycsb",
            "workload bank --isolation none",
            "explain table 1",
            "kv get 0xzz",
            "store compare one",
            "restore",
            "restore a --cancel",
            "restore a --to noon",
            "restore a --revision 7",
            "restore a --namespace b --prefix c",
            "etcd import",
            "etcd import --from https://127.0.0.1:1",
            "etcd import --cancel --namespace A",
            "etcd import --cancel --replace",
            "etcd import a.db --mark-compacted",
            "etcd import a.db --bump-revision=-1",
            "etcd delete",
            "keyspace create a/b",
            "status --keyspace shop",
            "txn abort 1 --keyspace shop",
            "backup create a --keyspace shop --prefix b",
            "role grant app admin --keyspace shop",
            "backup list gcs://bucket",
            "backup create a --span b a",
            "backup create a --rate-limit 0",
            "backup create a --no-cursor --max-lag 1h",
            "backup follow a --interval 0s",
            "backup prune a --keep 0",
            "feed follow --raw",
            "feed follow --reset",
            "feed follow --max-lag 1h",
            "feed follow --after noon",
            "feed follow --after 7 --until 6",
            "feed status --span b a",
            "feed delete-cursor",
            "kv export --at 7",
            "kv get a --at now",
            "kv scan --at now",
            "txn apply put a 1 --at now",
            "txn put a 1 --ttl 0",
            "txn put a 1 --ttl 11years",
            "txn apply put a 1 --receipt-ttl 1h",
            "txn apply delete a ttl 1h",
            "txn wait a --exists --absent",
            "txn wait a --prefix --value b",
            "txn export --spreadsheet",
            "txn export --file rows.xlsx",
            "txn export --format csv --documents",
            "workload feed --commits 0",
            "status --log-level ]=[",
            "start --listen 0.0.0.0:1",
        ] {
            assert_eq!(status(line), exit::USAGE, "{line}");
        }
    }

    #[test]
    fn help_and_version_succeed() {
        for line in ["--help", "--version", "help start", "workload kv --help"] {
            assert_eq!(status(line), 0, "{line}");
        }
    }

    #[test]
    fn bad_endpoints_stop_only_the_commands_that_use_them() {
        assert_eq!(status("ranges --endpoints :20160"), exit::USAGE);
        for line in [
            "store show /no/such/directory",
            "workload check /no/such/file",
            "backup verify /no/such/directory",
        ] {
            assert_eq!(status(&format!("{line} --endpoints :20160")), exit::FAILED, "{line}");
        }
    }

    #[test]
    fn no_cluster_is_a_failure() {
        // A socket that is bound but does not listen refuses connections, and keeps its port reserved.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let line = format!("status --endpoints {} --timeout 200ms", closed.local_addr().unwrap());
        assert_eq!(status(&line), exit::FAILED);
    }
}
