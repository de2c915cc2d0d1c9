//! Draws the operator's commands, and gives them. A command may fail: the cluster refuses it, or a fault is active.

use std::time::Duration;

use anyhow::{Context, ensure};
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::explain_request::Subject;
use cribwork_types::{RangeId, StoreId};
use tokio::time::{sleep, timeout};

use super::session::Operator;
use super::site::{Duty, Machine, Stage};
use super::{objects, settings};
use crate::random::Random;
use crate::traffic::{split_key, stores};

/// After this time the operator interrupts a command.
const COMMAND_MAX: Duration = Duration::from_secs(5);
/// The chance that a seed draws from one kind of command, percent.
const ENABLED_PERCENT: u64 = 65;
/// The chance that the next command follows without a pause, percent.
const AT_ONCE_PERCENT: u64 = 40;
/// The chance that a command that moves replicas follows the stop of a node at once, percent.
const MOVE_AFTER_STOP_PERCENT: u64 = 60;
/// Most nodes in the cluster at a time. More would only slow the run.
const NODES_MAX: usize = 7;
/// Most machines that these commands use. The rest are for the cleanup.
const MACHINES_USED_MAX: usize = 9;
/// How long a decommissioned node runs with a full disk, so that it reports that.
const FULL_FOR: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Setting,
    ReplicationFactor,
    Pause,
    Rule,
    Split,
    Merge,
    TransferLeader,
    MoveReplica,
    Scatter,
    Drain,
    UndoDrain,
    Decommission,
    VerifyRange,
    Explain,
    Keyspace,
    Namespace,
    User,
    Cursor,
    Backup,
    Join,
    /// Stops or kills one node or two, or puts them into a restart loop.
    Stop,
    Start,
    FillDisk,
    /// Switches off a decommissioned node.
    Remove,
}

/// Each command, with its weight and the name under which a report counts its successes.
const COMMANDS: [(Command, u64, &str); 24] = [
    (Command::Setting, 12, "operator-setting"),
    (Command::ReplicationFactor, 5, "operator-replication-factor"),
    (Command::Pause, 1, "operator-pause"),
    (Command::Rule, 5, "operator-rule"),
    (Command::Split, 1, "operator-split"),
    (Command::Merge, 2, "operator-merge"),
    (Command::TransferLeader, 2, "operator-transfer-leader"),
    (Command::MoveReplica, 3, "operator-move-replica"),
    (Command::Scatter, 2, "operator-scatter"),
    (Command::Drain, 4, "operator-drain"),
    (Command::UndoDrain, 2, "operator-undo-drain"),
    (Command::Decommission, 4, "operator-decommission"),
    (Command::VerifyRange, 1, "operator-verify-range"),
    (Command::Explain, 1, "operator-explain"),
    (Command::Keyspace, 3, "operator-keyspace"),
    (Command::Namespace, 3, "operator-namespace"),
    (Command::User, 2, "operator-user"),
    (Command::Cursor, 3, "operator-cursor"),
    (Command::Backup, 1, "operator-backup"),
    (Command::Join, 3, "operator-join"),
    (Command::Stop, 6, "operator-stop"),
    (Command::Start, 3, "operator-start"),
    (Command::FillDisk, 1, "operator-fill-disk"),
    (Command::Remove, 3, "operator-remove"),
];

/// The commands that make the cluster change the members of ranges.
const MOVING: [Command; 6] = [
    Command::ReplicationFactor,
    Command::ReplicationFactor,
    Command::Rule,
    Command::MoveReplica,
    Command::Scatter,
    Command::Decommission,
];

/// Gives commands until the faults end.
pub(super) async fn give(operator: &mut Operator) {
    let mut swarm = Random::new(operator.shared.seed, 9);
    let mut weighted = vec![Command::Setting];
    for (command, weight, _) in COMMANDS {
        if swarm.chance(ENABLED_PERCENT) {
            weighted.extend(std::iter::repeat_n(command, weight as usize));
        }
    }
    while operator.shared.site.lock().stage == Stage::Commands {
        let command = *operator.random.pick(&weighted);
        attempt(operator, command).await;
        if command == Command::Stop && operator.random.chance(MOVE_AFTER_STOP_PERCENT) {
            sleep(operator.random.millis(0..1000)).await;
            let next = *operator.random.pick(&MOVING);
            attempt(operator, next).await;
        }
        let is_at_once = operator.random.chance(AT_ONCE_PERCENT);
        sleep(operator.random.millis(if is_at_once { 0..10 } else { 10..2000 })).await;
    }
}

async fn attempt(operator: &mut Operator, command: Command) {
    let outcome = timeout(COMMAND_MAX, Box::pin(execute(operator, command))).await;
    let outcome = outcome.map_err(anyhow::Error::from).and_then(|result| result);
    let error = outcome.err().map(|error| format!("{error:#}"));
    operator.shared.recorder.note(&format!("{command:?} {error:?}"));
    tracing::info!(?command, error, "the operator's command has ended");
    if let (None, Some((_, _, name))) = (error, COMMANDS.iter().find(|it| it.0 == command)) {
        operator.count(name);
    }
}

async fn execute(operator: &mut Operator, command: Command) -> anyhow::Result<()> {
    let admin = operator.admin();
    let range = any_range(operator)?;
    let store = any_store(operator)?;
    tracing::info!(?command, %range, %store, "the operator gives a command");
    match command {
        Command::Setting => set(operator, settings::draw_setting).await?,
        Command::ReplicationFactor => set(operator, settings::draw_factor).await?,
        Command::Pause => set(operator, settings::draw_pause).await?,
        Command::Rule => set(operator, settings::draw_rule).await?,
        Command::Split => drop(admin.split(split_key(operator.random.next())).await?),
        Command::Merge => drop(admin.merge(range, None).await?),
        Command::TransferLeader => admin.transfer_leader(range, store).await?,
        Command::MoveReplica => {
            let replicas = admin.range(range).await?.context("the range is gone")?.replicas;
            let from = StoreId(operator.random.pick(&replicas).store);
            admin.move_replica(range, from, store, false).await?;
        }
        Command::Scatter => {
            stores::scatter(&operator.connect().await?, operator.random.next()).await?;
        }
        Command::Drain => drop(admin.drain(store, false).await?),
        Command::UndoDrain => drop(admin.drain(store, true).await?),
        Command::Decommission => drop(admin.decommission(store).await?),
        Command::VerifyRange => drop(admin.verify_range(range).await?),
        Command::Explain => {
            admin.explain(Subject::Range(range.get())).await?;
            admin.explain(Subject::Store(store.get())).await?;
        }
        Command::Keyspace => objects::change_keyspace(operator).await?,
        Command::Namespace => objects::change_namespace(operator).await?,
        Command::User => objects::change_user(operator).await?,
        Command::Cursor => objects::change_cursor(operator).await?,
        Command::Backup => objects::back_up(operator).await?,
        Command::Join => join(operator)?,
        Command::Stop => {
            stop(operator)?;
            if operator.random.chance(40) {
                stop(operator).ok();
            }
        }
        Command::Start => {
            let at = any_machine(operator, |it| it.duty != Duty::Running || it.is_full)?;
            let machine = &mut operator.shared.site.lock().machines[at];
            machine.duty = Duty::Running;
            machine.is_full = false;
        }
        Command::FillDisk => {
            let at = any_machine(operator, |_| true)?;
            let mut site = operator.shared.site.lock();
            ensure!(site.select(|it| it.is_full).is_empty(), "a disk is full already");
            site.machines[at].is_full = true;
        }
        Command::Remove => remove_decommissioned(operator).await?,
    }
    Ok(())
}

async fn set<V: AsRef<str>>(
    operator: &mut Operator,
    draw: fn(&mut Random) -> (&'static str, V),
) -> anyhow::Result<()> {
    let (key, value) = draw(&mut operator.random);
    tracing::info!(key, value = value.as_ref(), "the operator changes a setting");
    operator.set(key, value.as_ref()).await
}

fn any_range(operator: &mut Operator) -> anyhow::Result<RangeId> {
    let ranges: Vec<RangeId> = operator.shared.site.lock().ranges.keys().copied().collect();
    ensure!(!ranges.is_empty(), "no range is known yet");
    Ok(*operator.random.pick(&ranges))
}

/// Any store that the cluster has ever had.
fn any_store(operator: &mut Operator) -> anyhow::Result<StoreId> {
    let site = operator.shared.site.lock();
    operator.random.pick(&site.machines).store.context("the node has not joined yet")
}

fn any_machine(operator: &mut Operator, is: impl Fn(&Machine) -> bool) -> anyhow::Result<usize> {
    let candidates = operator.shared.site.lock().select(is);
    ensure!(!candidates.is_empty(), "there is no such machine");
    Ok(*operator.random.pick(&candidates))
}

fn join(operator: &Operator) -> anyhow::Result<()> {
    let mut site = operator.shared.site.lock();
    ensure!(site.select(|_| true).len() < NODES_MAX, "the cluster is large enough");
    ensure!(site.machines.len() < MACHINES_USED_MAX, "no machine is free");
    site.add_machine();
    Ok(())
}

/// Takes a node out of service, if every range keeps a quorum without it.
fn stop(operator: &mut Operator) -> anyhow::Result<()> {
    let at = any_machine(operator, |it| it.duty == Duty::Running && it.store.is_some())?;
    let duty = *operator.random.pick(&[Duty::Stopped, Duty::Killed, Duty::Looping]);
    let mut site = operator.shared.site.lock();
    let mut others = site.running();
    others.retain(|store| Some(*store) != site.machines[at].store);
    ensure!(site.is_served_by(&others), "a range would have no quorum");
    tracing::info!(host = at + 1, ?duty, "the operator stops a node");
    site.machines[at].duty = duty;
    Ok(())
}

/// Switches off the machines of all decommissioned stores. Their disks sometimes fill up first.
pub(super) async fn remove_decommissioned(operator: &mut Operator) -> anyhow::Result<()> {
    let mut nodes = operator.admin().nodes().await?;
    nodes.retain(|node| node.state == StoreState::Decommissioned.name());
    let is_listed = |it: &Machine| nodes.iter().any(|node| Some(StoreId(node.store)) == it.store);
    let machines = operator.shared.site.lock().select(is_listed);
    if !machines.is_empty() && operator.random.chance(30) {
        for at in &machines {
            operator.shared.site.lock().machines[*at].is_full = true;
        }
        sleep(FULL_FOR).await;
    }
    for at in machines {
        let machine = &mut operator.shared.site.lock().machines[at];
        machine.duty = *operator.random.pick(&[Duty::Stopped, Duty::Killed]);
        machine.is_removed = true;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The calls that are no command, each with the reason.
    const NOT_DRAWN: [(&str, &str); 6] = [
        ("Init", "every run begins with it"),
        ("Status", "it changes nothing, and `health` calls it"),
        ("Nodes", "it changes nothing, and `health` calls it"),
        ("Ranges", "it changes nothing, and the cleanup calls it"),
        ("GetRange", "it changes nothing, and `MoveReplica` calls it"),
        ("Config", "`Setting`, `ReplicationFactor`, `Pause` and `Rule` call it"),
    ];

    #[test]
    fn every_admin_call_is_drawn_or_has_a_reason() {
        let proto = std::fs::read_to_string("../../proto/cribwork/admin.proto").unwrap();
        let (_, rest) = proto.split_once("service Admin {").unwrap();
        let service = rest.lines().take_while(|line| *line != "}");
        let calls = service.filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
        let mut undrawn: Vec<&str> = calls.map(|(name, _)| name).collect();
        undrawn.retain(|call| COMMANDS.iter().all(|(it, ..)| format!("{it:?}") != *call));
        assert_eq!(undrawn, NOT_DRAWN.map(|(call, _)| call));
    }
}
