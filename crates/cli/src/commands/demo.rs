//! `demo`: runs a cluster in one process, then the bank workload. Each node has its own directory, thread, runtime and
//! metrics, and the nodes communicate over real gRPC.
//!
//! - `cluster`: the settings of the nodes, which `cribwork-demo` runs.
//! - `stay`: what `--stay` adds.
//! - `secure`: what `--secure` adds.

mod cluster;
mod secure;
mod stay;

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::Client;
use cribwork_demo::{Injector, Started};
use cribwork_server::{SecurityConfig, TokioRuntime, tokio_runtime};
use cribwork_types::{Runtime, RuntimeExt};
use cribwork_workload::{BankMethod, BankOptions, CommonOptions, KeyLayout, LiveBank};
use tempfile::TempDir;

use self::cluster::Cluster;
use super::workload;
use crate::args::{Certificates, Demo, Global};
use crate::context::signals::Signals;
use crate::context::{Context, tls};
use crate::output::failure::Failure;

/// Time limit for the nodes to start and elect leaders.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the cluster and the workload. Always stops the cluster and removes its data.
pub(crate) fn demo(global: &Global, flags: &Demo) -> Result<(), Failure> {
    let directory = TempDir::with_prefix("cribwork-demo-")
        .map_err(|error| Failure::system("temporary directory", &error))?;
    let tokio = tokio_runtime(1).map_err(|error| Failure::system("runtime", &error))?;
    let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime::new(tokio.handle().clone()));
    let certs_dir = flags.secure.then(|| directory.path().join("certs"));
    if let Some(certs_dir) = &certs_dir {
        secure::create_certificates(certs_dir, runtime.wall_ms())?;
    }
    let security = certs_dir.as_ref().map(SecurityConfig::from_dir).unwrap_or_default();
    let certificates = Certificates { certs_dir, ..Certificates::default() };
    let global = &Global { certificates, ..global.clone() };
    let cluster = Cluster::new(flags, directory.path(), &security, global.output)?;
    let outcome = tokio.block_on(run(global, flags, &runtime, &cluster));
    cluster.shutdown();
    outcome
}

async fn run(
    global: &Global,
    flags: &Demo,
    runtime: &Arc<dyn Runtime>,
    cluster: &Cluster,
) -> Result<(), Failure> {
    let mut signals = Signals::take()?;
    let (nodes, client) =
        interruptible(&mut signals, start(global, flags, runtime, cluster)).await??;
    let bank = BankOptions {
        common: CommonOptions {
            workers: flags.workers,
            duration: flags.duration,
            seed: None,
            ranges: flags.ranges,
        },
        accounts: flags.accounts,
        ..BankOptions::default()
    };
    let (layout, method) = (KeyLayout::default(), BankMethod::default());
    let timed_run = workload::bank(&client, runtime, &bank, &layout, method, global.output);
    if !flags.stay {
        return interruptible(&mut signals, timed_run).await?;
    }
    let live = interruptible(&mut signals, LiveBank::open(&client, runtime, &bank)).await??;
    let injector =
        Injector::new(cluster.controls(), cluster.faults.clone(), &nodes, live, runtime.clone());
    let console = stay::open_console(&injector, flags.secure).await?;
    let until_stopped = async {
        let outcome = interruptible(&mut signals, timed_run).await?;
        injector.enable();
        stay::invite(&console, &nodes, global.certificates.certs_dir.as_deref());
        signals.next().await;
        outcome
    };
    tokio::select! {
        outcome = until_stopped => stay::check_audits(&injector).and(outcome),
        never = injector.bank.run() => match never {},
    }
}

/// Runs `work`, and fails if a signal arrives first.
async fn interruptible<T>(
    signals: &mut Signals,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    tokio::select! {
        output = work => Ok(output),
        () = signals.next() => {
            Err(Failure::new("CW-CLI-INTERRUPTED", "interrupted", "the checks did not finish"))
        }
    }
}

/// Starts and initialises the cluster, and connects to it.
async fn start(
    global: &Global,
    flags: &Demo,
    runtime: &Arc<dyn Runtime>,
    cluster: &Cluster,
) -> Result<(Vec<Started>, Client), Failure> {
    let nodes = cluster.start().await?;
    let endpoints = nodes.iter().map(|node| node.handle.address().to_owned()).collect();
    let global = Global { endpoints, ..global.clone() };
    let context =
        Context { tls: tls::load(&global.certificates)?, global, runtime: runtime.clone() };
    let admin = context.admin().with_timeout(context.global.init_timeout());
    admin.init(flags.ranges).await?;
    let locals = match runtime.timeout(START_TIMEOUT, cluster.wait_ready()).await {
        Ok(locals) => locals?,
        Err(_) => {
            let message = format!("some ranges still had no leader after {START_TIMEOUT:?}");
            return Err(Failure::new(
                "CW-CLI-DEMO-START",
                message,
                "run again with --log-level info and check the log",
            ));
        }
    };
    if flags.secure {
        secure::show_admission(&context).await?;
        secure::show_rights(&context).await?;
    }
    // An in-process client would bypass TLS, and would keep the store of a stopped node open.
    let client = if flags.secure || flags.stay {
        context.connect_with(context.options()).await?
    } else {
        cribwork_embedded::connect(context.options(), locals, runtime.clone()).await?
    };
    Ok((nodes, client))
}
