//! The workloads: the real client library and a model of client-go, over the simulated network.
//!
//! - `raw`, `delete_range`, `ttl`, `rows`: raw keys.
//! - `append`, `register`, `scan`, `bank`, `slow_txn`: transactions, in the modes that `txn_mode` draws.
//! - `commit_reads`: a read at every commit timestamp that a client is given.
//! - `go`: the same transactions through the client-go model.
//! - `one_shot`: one-shot transactions on the same keys.
//! - `applications`: expiry, waiting and logs.
//! - `destroyed`: transactions whose keys are destroyed before they end.
//! - `backup`: backups of the bank, and restores.
//! - `feed`: change feeds and cursors.
//! - `keyspaces`: keyspaces beside V1 keys.
//! - `tenants`: two users whose rights overlap.
//! - `etcd`: clients of the etcd API.
//! - `operator`: an operator who changes the cluster, and checks the results.
//! - `probes`: every kind of call, for the network scenarios.
//! - `results`: the findings of workloads that have checks of their own.
//! - `stores`: drain, scatter and decommission.
//! - `final_reads`: reads of every key after the faults are healed.

mod append;
pub(crate) mod applications;
mod backup;
mod bank;
mod commit_reads;
mod delete_range;
mod destroyed;
pub(crate) mod etcd;
mod feed;
mod final_reads;
mod go;
mod keyspaces;
mod one_shot;
pub(crate) mod operator;
mod probes;
mod raw;
mod register;
mod results;
mod rows;
mod scan;
mod slow_txn;
mod stores;
mod tenants;
mod ttl;
mod txn_mode;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::{Op, Outcome};
use cribwork_client::{Client, ClientError, ClientOptions, Connector, GrpcConnector};
use cribwork_proto::cribwork::coordinator::Ticket;
use cribwork_types::StoreId;
use parking_lot::Mutex;
use tokio::task::spawn_local;

use crate::client_go::{Findings, GoClient};
use crate::env::clock::{HostClock, SimRuntime, SimTime};
use crate::env::links::Links;
use crate::env::network::{CLIENTS, SimNetwork, address};
use crate::plan::{FaultKind, Modes, Plan};
use crate::progress::Progress;
use crate::random::Random;
use crate::recorder::{Invocation, Recorder};
use crate::report::Found;

pub(crate) use bank::TOTAL as BANK_TOTAL;
use results::Results;
use ttl::{ExpiryResults, TtlEntry};
use txn_mode::TxnMode;

/// Longest pause of most workers between two operations.
const THINK_MAX: Duration = Duration::from_millis(160);
/// The same for workers that are only the background of a run.
const LONG_THINK_MAX: Duration = THINK_MAX.saturating_mul(8);
/// Consecutive successes that a worker needs after all faults are healed.
const RECOVERY_SUCCESSES: u32 = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// An admin operation that the fault injector requests and a client executes. The number seeds its choices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdminOp {
    /// Split at a few keys.
    Split(u64),
    /// Merge a few ranges with their neighbours, or change the setting for automatic merges.
    Merge(u64),
    /// Transfer the leadership of a few ranges.
    TransferLeader(u64),
    /// Drain a store, or return the drained store to service.
    Drain(u64),
    /// Scatter a few ranges.
    Scatter(u64),
    /// Decommission a store.
    Leave(u64),
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Phase {
    /// The cluster is being bootstrapped.
    Setup,
    /// Load, with faults.
    Load,
    /// All faults are healed, and every worker must make progress.
    Recovery,
    /// The final reads.
    Final,
    /// Clients are done.
    Done,
}

const PHASES: [Phase; 5] = [Phase::Setup, Phase::Load, Phase::Recovery, Phase::Final, Phase::Done];

/// State shared by the clients and the simulator.
pub(crate) struct Shared {
    phase: AtomicU8,
    /// Workers that have not yet made progress in [`Phase::Recovery`].
    pub(crate) unrecovered: AtomicU64,
    pub(crate) recorder: Recorder,
    /// Admin operations that wait to be executed.
    pub(crate) admin_ops: Mutex<Vec<AdminOp>>,
    /// The most recent error of any operation, for the report.
    pub(crate) last_error: Mutex<String>,
    /// The results of the TTL workload.
    pub(crate) expiry: Mutex<ExpiryResults>,
    /// The results of backups and restores.
    pub(crate) backups: Mutex<Results>,
    /// The results of the tenants.
    pub(crate) tenants: Mutex<Results>,
    /// The results of the raw batches and scans, of the keyspaces, and of the reads at commit timestamps.
    pub(crate) rows: Mutex<Results>,
    /// The results of the operator.
    pub(crate) operator: Mutex<Results>,
    /// The operator's machines.
    pub(crate) site: Mutex<operator::Site>,
    /// The one-shot transactions.
    pub(crate) one_shots: Mutex<one_shot::Record>,
    /// The transactions with expiry, waiting and logs.
    pub(crate) applications: Mutex<applications::Record>,
    /// What the feeds have delivered.
    pub(crate) feed: Mutex<feed::Delivered>,
    /// The history of the etcd clients.
    pub(crate) etcd: Mutex<etcd::Record>,
    /// The counters and violations of the client-go model.
    pub(crate) go_findings: Arc<Findings>,
    /// The calls that the `progress` checker times.
    pub(crate) progress: Mutex<Progress>,
    /// Orders for the workers of a network scenario.
    pub(crate) probes: Mutex<probes::Orders>,
    /// The links, in a network scenario.
    links: Option<Arc<Links>>,
    /// The longest round trip of those links.
    round_trip_max: Duration,
    /// The store that is, or may be, drained.
    drained: Mutex<Option<StoreId>>,
    /// [`Plan::wall_off_max_ms`].
    wall_off_max_ms: u64,
    /// [`Plan::has_tenants`].
    has_tenants: bool,
    /// [`Plan::has_etcd`].
    has_etcd: bool,
    /// [`Plan::has_applications`].
    has_applications: bool,
    /// [`Plan::has_operator`].
    pub(crate) has_operator: bool,
    /// Whether the keys share a prefix.
    has_prefix: bool,
    has_splits: bool,
    seed: u64,
    nodes: usize,
    ranges: u32,
    modes: Modes,
    stepped: SimTime,
}

impl Shared {
    pub(crate) fn new(plan: &Plan, recorder: Recorder, links: Option<Arc<Links>>) -> Arc<Self> {
        Arc::new(Self {
            phase: AtomicU8::new(Phase::Setup as u8),
            unrecovered: AtomicU64::new(0),
            recorder,
            admin_ops: Mutex::default(),
            last_error: Mutex::default(),
            expiry: Mutex::default(),
            backups: Mutex::default(),
            tenants: Mutex::default(),
            rows: Mutex::default(),
            operator: Mutex::default(),
            site: Mutex::new(operator::Site::new(plan.nodes)),
            one_shots: Mutex::default(),
            applications: Mutex::default(),
            feed: Mutex::default(),
            etcd: Mutex::default(),
            go_findings: Arc::default(),
            progress: Mutex::default(),
            probes: Mutex::default(),
            links,
            round_trip_max: plan.network_fault().map_or(Duration::ZERO, |it| it.round_trip_max()),
            drained: Mutex::default(),
            wall_off_max_ms: plan.wall_off_max_ms(),
            has_tenants: plan.has_tenants(),
            has_etcd: plan.has_etcd(),
            has_applications: plan.has_applications(),
            has_operator: plan.has_operator(),
            has_prefix: plan.layout().is_prefixed(),
            has_splits: plan.has(FaultKind::Split),
            seed: plan.seed,
            nodes: plan.nodes,
            ranges: plan.ranges,
            modes: plan.modes,
            stepped: SimTime::default(),
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        PHASES[usize::from(self.phase.load(Ordering::Relaxed))]
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Whether a worker may split its own keys.
    fn splits_now(&self) -> bool {
        self.has_splits && self.phase() == Phase::Load
    }

    /// The violations that the workers themselves have found so far.
    pub(crate) fn violations(&self) -> Vec<Found> {
        let mut found = self.expiry.lock().violations();
        found.extend_from_slice(self.backups.lock().violations());
        found.extend_from_slice(self.tenants.lock().violations());
        found.extend_from_slice(self.rows.lock().violations());
        found.extend_from_slice(self.operator.lock().violations());
        found.extend_from_slice(self.applications.lock().results.violations());
        found.extend(self.feed.lock().violations());
        found.extend_from_slice(self.etcd.lock().results.violations());
        found
    }

    /// A runtime for one client, with an exact clock.
    fn runtime(&self, client: usize) -> Arc<SimRuntime> {
        let clock = HostClock::new(self.stepped.clone(), 0, 0);
        SimRuntime::new(clock, Random::new(self.seed, 1000 + client as u64))
    }

    /// The network of a new client process. In a network scenario, those without a host's number run on the first.
    fn network(&self, client: usize) -> SimNetwork {
        SimNetwork::new(CLIENTS.get(client).unwrap_or(&CLIENTS[0]), self.links.clone())
    }

    /// Short timeouts, so that calls fail and locks expire within a fault. The network scenarios keep the defaults, and
    /// vary the first endpoint, which serves the feeds.
    fn options(&self, client: usize) -> ClientOptions {
        let mut options = ClientOptions::new((1..=self.nodes).map(address));
        if self.links.is_some() {
            options.endpoints.rotate_left((self.seed as usize).wrapping_add(client) % self.nodes);
            return options;
        }
        options.timeout = Duration::from_secs(5);
        options.attempt_timeout = ATTEMPT_TIMEOUT;
        options.connect_timeout = CONNECT_TIMEOUT;
        options.lock_ttl = Duration::from_secs(1);
        options
    }

    /// Opens channels over the simulated network.
    fn connector(&self, client: usize, runtime: Arc<SimRuntime>) -> GrpcConnector {
        let options = self.options(client);
        GrpcConnector::new(runtime, options.connect_timeout, options.attempt_timeout)
            .with_dial(Arc::new(self.network(client)))
    }

    /// Connects a client, retrying until it succeeds.
    async fn connect(&self, client: usize) -> Client {
        self.connect_through(client, |connector| Arc::new(connector)).await
    }

    /// Like [`Self::connect`], through the connector that `wrap` returns.
    async fn connect_through(
        &self,
        client: usize,
        wrap: impl Fn(GrpcConnector) -> Arc<dyn Connector>,
    ) -> Client {
        let runtime = self.runtime(client);
        let (options, connector) = (self.options(client), self.connector(client, runtime.clone()));
        loop {
            let connector = wrap(connector.clone());
            match Client::connect_with(options.clone(), connector, runtime.clone()).await {
                Ok(client) => return client,
                Err(error) => self.failed(&error),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn failed(&self, error: &impl Display) {
        *self.last_error.lock() = error.to_string();
    }
}

/// One sequential client process.
struct Worker {
    process: u64,
    client: Client,
    random: Random,
    shared: Arc<Shared>,
    /// Counter that makes written values unique.
    count: u64,
    /// The last known value of each key, for compare-and-swap.
    known: BTreeMap<Bytes, Option<Bytes>>,
    /// Keys with a TTL that only this worker writes.
    ttl_entries: Vec<TtlEntry>,
    is_final: bool,
    /// Longest pause between two operations.
    think_max: Duration,
    /// The model of client-go, if the worker uses that.
    go: Option<Arc<GoClient>>,
    /// The ticket of its last `Commit`, if that has lost a conflict.
    ticket: Option<Ticket>,
}

impl Worker {
    fn new(shared: &Arc<Shared>, client: &Client, process: u64) -> Self {
        Self {
            process,
            client: client.clone(),
            random: Random::new(shared.seed, 2000 + process),
            shared: shared.clone(),
            count: 0,
            known: BTreeMap::new(),
            ttl_entries: Vec::new(),
            is_final: false,
            think_max: if shared.has_operator { LONG_THINK_MAX } else { THINK_MAX },
            go: None,
            ticket: None,
        }
    }

    /// Draws the mode of the next transaction.
    fn mode(&mut self) -> TxnMode {
        TxnMode::draw(self.shared.modes, &mut self.random)
    }

    fn begin(&self) -> Invocation {
        Invocation::new(self.process, self.is_final)
    }

    /// A number that no other operation of this run gets.
    fn unique(&mut self) -> u64 {
        self.count += 1;
        self.process * 1_000_000 + self.count
    }

    /// Records a completed call. Returns true if it succeeded.
    fn record<T>(&self, begun: Invocation, result: &Result<T, ClientError>, op: Op) -> bool {
        let outcome = match result {
            Ok(_) => Outcome::Ok,
            Err(ClientError::Unknown { .. }) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };
        if let Err(error) = result {
            self.shared.failed(error);
        }
        commit_reads::after(self, &op);
        self.shared.recorder.ended(begun, outcome, op);
        outcome == Outcome::Ok
    }

    /// Repeats `once` until the faults are healed and it has succeeded [`RECOVERY_SUCCESSES`] times in a row.
    async fn run<F: AsyncFnMut(&mut Worker) -> bool>(mut self, mut once: F) {
        let mut successes = 0;
        loop {
            let calm = self.shared.phase() >= Phase::Recovery;
            if calm && successes >= RECOVERY_SUCCESSES {
                break;
            }
            let succeeded = once(&mut self).await;
            successes = if succeeded && calm { successes + 1 } else { 0 };
            let think = self.random.below(self.think_max.as_millis() as u64);
            tokio::time::sleep(Duration::from_millis(think)).await;
        }
        self.finish();
    }

    /// Reports that this worker has made progress since the faults were healed.
    fn finish(self) {
        self.shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Retries `work` until it succeeds.
async fn retry<T, Fut: Future<Output = Result<T, ClientError>>>(
    shared: &Shared,
    mut work: impl FnMut() -> Fut,
) -> T {
    loop {
        match work().await {
            Ok(value) => return value,
            Err(error) => shared.failed(&error),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Starts all clients on their hosts.
pub(crate) fn start(sim: &mut turmoil::Sim<'_>, plan: &Plan, shared: &Arc<Shared>) {
    let workers = plan.workers;
    let always = workers.raw
        + workers.append
        + workers.register
        + workers.bank
        + workers.one_shot
        + workers.overtaken
        + workers.skew
        + 3;
    let rare = workers.destroyers
        + workers.sweep
        + workers.mortal
        + workers.straggler
        + workers.client_go
        + workers.rows
        + workers.applications
        + workers.waiters
        + u64::from(workers.backs_up_applications);
    let keyspaces = workers.keyspaces + u64::from(workers.restores_keyspaces);
    let unrecovered = match plan.network_fault() {
        Some(_) => CLIENTS.len() as u64,
        None => always + rare + keyspaces + 2 * workers.backup + 3 * workers.feed,
    };
    shared.unrecovered.store(unrecovered, Ordering::Relaxed);
    for (number, name) in CLIENTS.into_iter().enumerate() {
        let shared = shared.clone();
        sim.client(name, async move {
            run_client(shared, number, workers).await;
            Ok(())
        });
    }
    if shared.has_tenants {
        shared.unrecovered.fetch_add(tenants::WORKERS, Ordering::Relaxed);
        tenants::start(sim, shared);
    }
    if shared.has_etcd {
        shared.unrecovered.fetch_add(etcd::worker_count(shared.nodes), Ordering::Relaxed);
    }
}

async fn wait_for(shared: &Shared, phase: Phase) {
    while shared.phase() < phase {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn run_client(shared: Arc<Shared>, number: usize, workers: crate::plan::Workers) {
    if number == 0 {
        set_up(&shared, workers).await;
        shared.enter(Phase::Load);
    }
    wait_for(&shared, Phase::Load).await;
    if number == 0 && shared.has_operator {
        spawn_local(operator::run(shared.clone()));
    }
    let client = match shared.links {
        Some(_) => probes::run(&shared, number).await,
        None => run_workers(shared.clone(), number, workers).await,
    };
    if number == 0 {
        conclude(&shared, &client, workers).await;
    }
}

/// Runs the workers of the client host `number`, and returns their client.
async fn run_workers(shared: Arc<Shared>, number: usize, workers: crate::plan::Workers) -> Client {
    let mut tasks = if shared.has_etcd { etcd::start(&shared, number) } else { Vec::new() };
    let client = shared.connect(number).await;
    let go = match workers.client_go {
        0 => None,
        _ => Some(go::connect(&shared, number, None).await),
    };
    let mut process = number as u64;
    // The workers of each kind alternate between the client hosts.
    let mut here = |kind: u64, count: u64| {
        (0..count)
            .filter(|at| (at + kind) % CLIENTS.len() as u64 == number as u64)
            .map(|_| {
                process += CLIENTS.len() as u64;
                Worker::new(&shared, &client, process)
            })
            .collect::<Vec<_>>()
    };
    tasks.extend(here(0, workers.raw).into_iter().map(|it| tokio::spawn(it.run(raw::once))));
    tasks.extend(here(1, workers.append).into_iter().map(|it| tokio::spawn(it.run(append::once))));
    let registers = here(0, workers.register).into_iter();
    tasks.extend(registers.map(|it| tokio::spawn(it.run(register::once))));
    tasks.extend(here(1, workers.bank).into_iter().map(|it| tokio::spawn(it.run(bank::transfer))));
    // Each timestamp that these take moves the oracle towards the commit of an overtaken transaction.
    let is_slow = workers.overtaken > 0 || shared.has_operator;
    let think_max = if is_slow { LONG_THINK_MAX } else { THINK_MAX };
    for worker in here(0, 1) {
        tasks.push(tokio::spawn(Worker { think_max, ..worker }.run(bank::read_all)));
    }
    for worker in here(0, 2) {
        tasks.push(tokio::spawn(Worker { think_max, ..worker }.run(register::timestamp)));
    }
    for worker in here(1, workers.sweep) {
        tasks.push(tokio::spawn(worker.run(delete_range::once)));
    }
    tasks.extend(here(1, workers.mortal).into_iter().map(|it| tokio::spawn(it.run(ttl::once))));
    let stragglers = here(0, workers.straggler).into_iter();
    tasks.extend(stragglers.map(|it| tokio::spawn(it.run(slow_txn::once))));
    let overtaken = here(0, workers.overtaken).into_iter();
    tasks.extend(overtaken.map(|it| tokio::spawn(it.run(slow_txn::overtaken))));
    for worker in here(0, workers.client_go) {
        tasks.push(tokio::spawn(Worker { go: go.clone(), ..worker }.run(go::once)));
    }
    let backups = here(1, workers.backup).into_iter().map(backup::back_up_bank);
    tasks.extend(backups.map(tokio::spawn));
    let restores = here(0, workers.backup).into_iter().map(backup::restore_own_keys);
    tasks.extend(restores.map(tokio::spawn));
    tasks.extend(here(1, workers.feed).into_iter().map(|it| tokio::spawn(feed::consume(it))));
    tasks.extend(here(0, 2 * workers.feed).into_iter().map(|it| tokio::spawn(feed::probe(it))));
    let totals = here(1, u64::from(shared.has_tenants)).into_iter();
    tasks.extend(totals.map(|it| tokio::spawn(it.run(tenants::check_total))));
    tasks.extend(here(0, workers.rows).into_iter().map(|it| tokio::spawn(rows::run(it))));
    tasks.extend(here(1, workers.one_shot).into_iter().map(|it| spawn_local(one_shot::run(it))));
    tasks.extend(here(1, workers.skew).into_iter().map(|it| spawn_local(one_shot::skew::run(it))));
    let in_keyspaces = here(0, workers.keyspaces).into_iter();
    tasks.extend(in_keyspaces.map(|it| spawn_local(it.run(keyspaces::once))));
    tasks.extend(here(1, workers.destroyers).into_iter().map(|it| spawn_local(destroyed::run(it))));
    let restorer = here(1, u64::from(workers.restores_keyspaces)).into_iter();
    tasks.extend(restorer.map(|it| spawn_local(it.run(backup::delete_and_restore_keyspace))));
    tasks.extend(here(0, workers.applications).into_iter().map(applications::run).map(spawn_local));
    tasks.extend(here(1, workers.waiters).into_iter().map(applications::wait).map(spawn_local));
    let backups = here(0, u64::from(workers.backs_up_applications)).into_iter();
    tasks.extend(backups.map(backup::back_up_applications).map(spawn_local));
    tasks.push(tokio::spawn(run_admin_ops(shared.clone(), client.clone(), number)));
    for task in tasks {
        // A worker that panics ends the simulation by itself.
        let _ = task.await;
    }
    client
}

/// Runs the final phase.
async fn conclude(shared: &Arc<Shared>, client: &Client, workers: crate::plan::Workers) {
    wait_for(shared, Phase::Final).await;
    if workers.feed > 0 {
        // No later writer would remove the locks of the probes' failed transactions.
        retry(shared, || client.unsafe_destroy_range(feed::probed_keys())).await;
    }
    stores::wait_for_stores(shared, client).await;
    let mut reader = Worker::new(shared, client, 1_000);
    reader.is_final = true;
    final_reads::read_everything(reader).await;
    if shared.has_etcd {
        etcd::read_everything(shared).await;
    }
    shared.enter(Phase::Done);
}

async fn set_up(shared: &Arc<Shared>, workers: crate::plan::Workers) {
    let runtime = shared.runtime(100);
    let connector = shared.connector(100, runtime.clone());
    let admin = cribwork_client::AdminClient::with_connector(
        ClientOptions::new([address(1)]),
        Arc::new(connector),
        runtime,
    );
    retry(shared, async || match admin.init(shared.ranges).await {
        Err(error) if error.to_string().contains("already") => Ok(()),
        other => other.map(|_| ()),
    })
    .await;
    let client = shared.connect(101).await;
    let lists = append::KEYS.step_by(4).map(append::key);
    // Makes range deletions span several ranges.
    let swept = delete_range::KEYS.step_by(3).filter(|_| workers.sweep > 0).map(delete_range::key);
    let mut keys: Vec<_> = raw::KEYS.step_by(5).map(raw::key).chain(swept).collect();
    if shared.has_prefix {
        let raw_keys = std::mem::take(&mut keys);
        retry(shared, async || client.split_raw(raw_keys.clone()).await).await;
    }
    keys.extend(lists);
    keys.extend(shared.has_applications.then(applications::keys::middle));
    if shared.links.is_some() {
        // Fewer ranges take less CPU time. Transactions and raw keys still span two each.
        keys = vec![bank::key(4), append::key(5), raw::key(10)];
    }
    retry(shared, || client.split(keys.clone())).await;
    let accounts: Vec<Bytes> = bank::keys().collect();
    bank::open(&mut Worker::new(shared, &client, 1_001), &accounts).await;
    if shared.has_tenants {
        tenants::set_up(shared, &client).await;
    }
}

/// Executes the queued admin operations. They may fail, because faults are active.
async fn run_admin_ops(shared: Arc<Shared>, client: Client, number: usize) {
    while number == 0 && shared.phase() < Phase::Recovery {
        let op = shared.admin_ops.lock().pop();
        match op {
            None => tokio::time::sleep(Duration::from_millis(50)).await,
            Some(op) => {
                let limit = Duration::from_secs(6);
                let done = tokio::time::timeout(limit, execute(&shared, &client, op)).await;
                shared.recorder.note(&format!("{op:?} {done:?}"));
            }
        }
    }
}

/// A split key selected by `number`. It lies among the workloads' keys, so writes are in flight on both sides.
pub(crate) fn split_key(number: u64) -> Vec<u8> {
    let near = match number % 5 {
        4 => raw::plain(number / 5 % raw::PLAIN.end),
        0 => raw::key(number / 4 % raw::KEYS.end),
        1 => append::key(number / 4 % append::KEYS.end),
        2 => register::key(number / 4 % register::KEYS.end),
        3 if number.is_multiple_of(2) => delete_range::key(number / 4 % delete_range::KEYS.end),
        _ => bank::key(number / 4 % 8),
    };
    [&near[..], &(number % 1000).to_string().into_bytes()[..]].concat()
}

async fn execute(shared: &Shared, client: &Client, op: AdminOp) -> Result<(), ClientError> {
    match op {
        AdminOp::Split(number) if shared.has_tenants && number.is_multiple_of(2) => {
            client.split([tenants::split_key(number / 2)]).await.map(drop)
        }
        AdminOp::Split(number) => {
            let keys = (0..number % 3 + 1).map(|at| split_key(number / 3 + at));
            // Raw splits at the keys of transactions are valid too, and so is the reverse.
            match shared.has_prefix && (number >> 32) % 5 < 3 {
                true => client.split_raw(keys).await.map(drop),
                false => client.split(keys).await.map(drop),
            }
        }
        AdminOp::Merge(number) if number.is_multiple_of(7) => {
            // Makes automatic merges happen soon, or not within the run.
            let after = if number.is_multiple_of(2) { "10s" } else { "60m" };
            client.admin().config("merge_after", Some(after)).await.map(drop)
        }
        AdminOp::Merge(number) => {
            let ranges = client.ranges(cribwork_types::KeyRange::all(), 0).await?;
            for at in 0..(number % 3 + 1).min(ranges.len() as u64) {
                let range = ranges[(number / 5 + at * 2) as usize % ranges.len()].range.id;
                // Many merges fail because the range has no neighbour or is busy.
                let begun = client.admin().merge(range, None).await;
                shared.recorder.note(&format!("merge {range} {begun:?}"));
            }
            Ok(())
        }
        AdminOp::TransferLeader(number) => {
            let ranges = client.ranges(cribwork_types::KeyRange::all(), 0).await?;
            if ranges.is_empty() {
                return Ok(());
            }
            let transfers = (0..number % 5 + 1).map(|at| {
                let placed = &ranges[(number / 5 + at) as usize % ranges.len()];
                let store = StoreId((number / 7 + at) % shared.nodes as u64 + 1);
                let (admin, range) = (client.admin(), placed.range.id);
                async move { admin.transfer_leader(range, store).await }
            });
            futures::future::join_all(transfers).await.into_iter().collect()
        }
        AdminOp::Drain(number) => stores::drain(shared, client, number).await,
        AdminOp::Scatter(number) => stores::scatter(client, number).await,
        AdminOp::Leave(number) => stores::leave(client, number).await,
    }
}
