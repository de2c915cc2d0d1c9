//! `start` and `dev`: run one node in the foreground.

mod dev;
mod settings;
mod traces;

use std::sync::Arc;
use std::time::Duration;

use cribwork_console::Console;
use cribwork_server::{LogFormat, Node, NodeOptions, RunningNode, TokioRuntime, tokio_runtime};
use cribwork_types::FeatureLevel;

use self::settings::{Settings, settings};
use crate::args::{Format, Global, LogStyle, Serve, Start};
use crate::context::signals::{INTERRUPTED, Signals, hangups};
use crate::output::failure::Failure;
use crate::output::logging;

/// How long to wait for a stopped node's threads to exit; one may still be compacting.
const WORKER_EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit status after a panic in a task of the node: `EX_SOFTWARE`, as after a disk failure.
const TASK_PANICKED: i32 = 70;

/// How a node with an empty store gets into a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bootstrap {
    /// It joins an existing cluster, or waits for `cribwork init`.
    Wait,
    /// It initialises a single-node cluster.
    SingleNode,
}

pub(crate) fn run(global: &Global, command: Serve) -> Result<(), Failure> {
    let (flags, bootstrap) = match command {
        Serve::Start(flags) => (*flags, Bootstrap::Wait),
        Serve::Dev(node) => (Start { node: *node, ..Start::default() }, Bootstrap::SingleNode),
    };
    let in_file = || LogFormat::in_file(flags.node.config.as_deref()?).map(LogStyle::from);
    let (style, ended) = match settings(global, &flags) {
        Ok(settings) if flags.print_config => return print(&settings, global.output),
        Ok(settings) => (Some(settings.config.log.format.into()), start(settings, bootstrap)),
        Err(failure) => (global.log_format.or_else(in_file), Err(failure)),
    };
    match ended {
        // The caller would print plain text into a JSON log. With `--output json` it prints a JSON object itself.
        Err(failure) if style == Some(LogStyle::Json) && global.output != Format::Json => {
            logging::failure_as_json(&failure);
            cribwork_server::process_log::exit(failure.exit.into())
        }
        ended => ended,
    }
}

/// Prints the settings as a configuration file, or as a JSON object of the same keys and TOML values.
fn print(settings: &Settings, format: Format) -> Result<(), Failure> {
    let settings = settings.listed().into_iter();
    let text: String = match format {
        Format::Table => settings.map(|(key, value)| format!("{key} = {value}\n")).collect(),
        Format::Json => {
            // These TOML values are valid JSON as well.
            let fields: Vec<_> =
                settings.map(|(key, value)| format!("\"{key}\":{value}")).collect();
            format!("{{{}}}\n", fields.join(","))
        }
    };
    crate::output::bytes(text.as_bytes())
}

/// Runs a node until it receives a shutdown signal.
fn start(mut settings: Settings, bootstrap: Bootstrap) -> Result<(), Failure> {
    let config = &settings.config;
    if bootstrap == Bootstrap::SingleNode {
        dev::check(config)?;
        dev::serve_etcd(&mut settings.extra.etcd);
    }
    logging::start(&config.log.level, config.log.format.into())?;
    logging::start_queue()?;
    log_settings(&settings);
    raise_open_file_limit();
    if settings.extra.encryption.key().is_some() {
        forbid_core_dumps();
    }
    let tokio =
        tokio_runtime(config.workers).map_err(|error| Failure::system("runtime", &error))?;
    let runtime = TokioRuntime::new(tokio.handle().clone());
    let served = tokio.block_on(serve(settings, bootstrap, &runtime));
    // The runtime's tasks and threads hold the store, which closes when the last of them ends.
    drop(tokio);
    if !runtime.join_workers(WORKER_EXIT_TIMEOUT) {
        tracing::warn!("exiting while a worker thread is still running");
    }
    served
}

fn log_settings(settings: &Settings) {
    let (budget, memory) = (settings.config.memory_budget(&settings.extra.limits), settings.memory);
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = crate::args::COMMIT,
        feature_level = FeatureLevel::OWN.0,
        pid = std::process::id(),
        memory_mib = memory.map(|bytes| bytes >> 20),
        "starting cribwork"
    );
    let settings: Vec<_> = settings
        .listed_for_log()
        .into_iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    tracing::info!(settings = %settings.join(" "), "configuration");
    if memory.is_some_and(|memory| budget > memory) {
        tracing::warn!(
            budget_mib = budget >> 20,
            "caches and budgets exceed the available memory; the node may be killed under heavy load"
        );
    }
}

/// A core dump would put the keys and cached rows on a disk.
fn forbid_core_dumps() {
    use rustix::process::{Resource, Rlimit, setrlimit};
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        tracing::warn!(%error, "cannot turn core dumps off");
    }
}

/// Raises the soft open-file limit to the hard limit. The usual 1,024 is too low for table files and connections.
fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "cannot raise the open-file limit");
    }
}

async fn serve(
    settings: Settings,
    bootstrap: Bootstrap,
    runtime: &TokioRuntime,
) -> Result<(), Failure> {
    let Settings { config, extra, .. } = settings;
    let console = match bootstrap {
        Bootstrap::Wait => Console::new(extra.console.clone()),
        Bootstrap::SingleNode => Console::dev(extra.console.clone()),
    };
    let (mut signals, paths) = (Signals::take()?, extra.security.paths()?);
    let has_certificates =
        paths.is_some() || extra.etcd.port.values().any(|it| it.cert_file.is_some());
    let mut hangups = has_certificates.then(hangups).transpose()?;
    let options = NodeOptions { runtime: Arc::new(runtime.clone()), ..NodeOptions::new(config) };
    let mut exporter = traces::exporter(&extra.trace, options.runtime.clone())?;
    let starting = async {
        match bootstrap {
            Bootstrap::Wait => Node::start_with(options, extra.clone()).await,
            Bootstrap::SingleNode => Node::start_standalone(options, extra.clone()).await,
        }
    };
    let node = tokio::select! {
        started = starting => started?,
        () = signals.next() => return Ok(()),
    };
    console.mount(&node.handle());
    if let Some(url) = console.url(&node.handle()) {
        logging::status(&format!("console on {url}"));
    }
    dev::announce_fallback(&node, &extra.etcd);
    announce(&node, bootstrap);
    let prepare = async {
        match bootstrap {
            Bootstrap::Wait => Ok(()),
            Bootstrap::SingleNode => dev::prepare(&node).await,
        }
    };
    let reload = async {
        while let Some(hangups) = &mut hangups
            && hangups.recv().await.is_some()
        {
            node.reload_certificates();
        }
        std::future::pending().await
    };
    let served = tokio::select! {
        Err(failure) = prepare => Err(failure),
        () = node.failed() => cribwork_server::process_log::exit(TASK_PANICKED),
        () = reload => Ok(()),
        () = traces::export(&node, exporter.as_mut()) => Ok(()),
        () = signals.next() => Ok(()),
    };
    logging::status("stopping: transferring leaderships; press Ctrl-C again to exit immediately");
    let failed = node.failed();
    tokio::select! {
        () = failed => cribwork_server::process_log::exit(TASK_PANICKED),
        stopped = node.shutdown() => served.and(stopped.map_err(Failure::from)),
        () = signals.next() => cribwork_server::process_log::exit(INTERRUPTED),
    }
}

/// The etcd ports come first, so that a script that waits for the gRPC line finds them too.
fn announce(node: &RunningNode, bootstrap: Bootstrap) {
    for (name, address) in node.etcd_addrs() {
        logging::status(&format!("etcd namespace {name} on {address}"));
    }
    logging::status(&format!("gRPC on {}, HTTP on {}", node.grpc_addr(), node.http_addr()));
    match (node.identity(), bootstrap) {
        (Some((cluster, store)), _) => {
            logging::status(&format!("store {store} of cluster {cluster}"))
        }
        (None, Bootstrap::SingleNode) => {}
        (None, Bootstrap::Wait) => logging::status(&format!(
            "not in a cluster yet: to create one, start all nodes and run \
             `cribwork init --endpoints {}`",
            node.advertised()
        )),
    }
}
