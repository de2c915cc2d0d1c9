//! `store recover`: loss-of-quorum recovery from the stores that survive the permanent loss of most nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use comfy_table::Table;
use cribwork_encryption::MasterKey;
use cribwork_engine::{
    EncryptionGoal, Engine, EngineOptions, EngineSnapshot, RocksEngine, StoreKeys,
};
use cribwork_multiraft::{Continuation, Loss, RecoveredRange, StoreView};
use cribwork_server::{ClusterRecovery, ServerError, TokioRuntime, tokio_runtime};
use cribwork_types::{RangeId, StoreId};
use serde::Serialize;

use super::open::{OpenedStore, check_distinct, dir_failure, name};
use crate::args::{Consent, Global};
use crate::context::consent::Plan;
use crate::output::failure::Failure;
use crate::output::hex;
use crate::output::{print, render, stderr_line, table};

/// A surviving store.
struct Survivor {
    dir: PathBuf,
    store: StoreId,
    snapshot: Arc<dyn EngineSnapshot>,
    /// Set if the store is open for writing.
    engine: Option<Arc<dyn Engine>>,
}

impl Survivor {
    fn open(dir: &Path, keys: &[MasterKey], to_write: bool) -> Result<Self, Failure> {
        // Open read-only first, which does not create a store if there is none.
        let OpenedStore { dir, identity, store: stopped } = OpenedStore::new(dir, keys)?;
        let store = identity.store;
        if !to_write {
            return Ok(Self { dir, store, snapshot: stopped.view(), engine: None });
        }
        drop(stopped);
        let keys = StoreKeys { masters: keys.to_vec(), goal: EncryptionGoal::Unchanged };
        let engine = RocksEngine::open_with(&dir, EngineOptions::default(), &keys);
        let engine = engine.map_err(|error| dir_failure(&dir, &error))?;
        Ok(Self { dir, store, snapshot: engine.snapshot(), engine: Some(engine) })
    }
}

pub(crate) fn recover(
    global: &Global,
    dirs: &[PathBuf],
    keys: &[MasterKey],
    consent: Consent,
) -> Result<(), Failure> {
    let asks = consent.asks();
    if asks {
        let planned = run(dirs, keys, false)?;
        stderr_line(&render(&recovered_table(&planned)));
        let names: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        let (mut plan, id) = (Plan::new(names.join(", ")), planned.cluster_id);
        plan.replace(
            format!(
                "cluster {id} with a new one that only these stores belong to; {}",
                planned.loss()
            ),
            None,
        );
        consent.announce(global, &plan)?;
    }
    // A script writes only with --yes.
    let recovered = run(dirs, keys, asks || (consent.yes && !consent.dry_run))?;
    print(global.output, &recovered, recovered_table)?;
    stderr_line(&recovered.advice());
    Ok(())
}

fn run(dirs: &[PathBuf], keys: &[MasterKey], writes: bool) -> Result<Recovered, Failure> {
    let tokio = tokio_runtime(1).map_err(|error| Failure::system("runtime", &error))?;
    let runtime = TokioRuntime::new(tokio.handle().clone());
    let survivors =
        dirs.iter().map(|dir| Survivor::open(dir, keys, writes)).collect::<Result<Vec<_>, _>>()?;
    check_distinct(survivors.iter().map(|it| (it.store, &*it.dir)))?;
    let views: Vec<_> =
        survivors.iter().map(|it| StoreView { store: it.store, snapshot: &*it.snapshot }).collect();
    let recovery = ClusterRecovery::plan(&views, &runtime)?;
    if writes {
        let engines = survivors.iter().filter_map(|it| Some((it.store, it.engine.clone()?)));
        recovery.write(&engines.collect::<BTreeMap<_, _>>()).map_err(partly_written)?;
    }
    Ok(Recovered::new(&recovery, &survivors, writes))
}

/// After a failed write, only some stores may belong to the new cluster, so the hint says to keep all nodes stopped.
fn partly_written(error: ServerError) -> Failure {
    let hint = "do not start any of these nodes; fix the cause and run the same command again";
    Failure { hint: hint.to_owned(), ..Failure::from(error) }
}

/// The output of `store recover`.
#[derive(Debug, Serialize)]
struct Recovered {
    /// False for a dry run.
    written: bool,
    cluster_id: u64,
    /// The new cluster ID; null for a dry run.
    new_cluster_id: Option<u64>,
    stores: Vec<SurvivingStore>,
    lost_stores: Vec<u64>,
    ranges: Vec<Range>,
}

#[derive(Debug, Serialize)]
struct SurvivingStore {
    store: u64,
    dir: PathBuf,
}

#[derive(Debug, Serialize)]
struct Range {
    id: u64,
    start_hex: String,
    end_hex: String,
    result: &'static str,
    /// The store that holds the range's only replica; null if the range is unchanged.
    store: Option<u64>,
    may_be_lost: &'static str,
    /// The surviving replicas.
    replicas: Vec<SurvivingReplica>,
}

#[derive(Debug, Serialize)]
struct SurvivingReplica {
    store: u64,
    last_term: u64,
    last_index: u64,
}

impl From<&RecoveredRange> for Range {
    fn from(range: &RecoveredRange) -> Self {
        let RecoveredRange { descriptor, goes_on, loss, found } = range;
        let only = descriptor.replicas.first().filter(|_| *goes_on != Continuation::Unchanged);
        let found = found.iter().map(|(store, last_term, last_index)| SurvivingReplica {
            store: store.get(),
            last_term: *last_term,
            last_index: *last_index,
        });
        Self {
            id: descriptor.id.get(),
            start_hex: hex(&descriptor.span.start),
            end_hex: hex(&descriptor.span.end),
            result: goes_on.name(),
            store: only.map(|it| it.store.get()),
            may_be_lost: loss.name(),
            replicas: found.collect(),
        }
    }
}

impl Recovered {
    fn new(recovery: &ClusterRecovery, survivors: &[Survivor], written: bool) -> Self {
        let stores = survivors
            .iter()
            .map(|it| SurvivingStore { store: it.store.get(), dir: it.dir.clone() });
        Self {
            written,
            cluster_id: recovery.former.get(),
            new_cluster_id: written.then_some(recovery.cluster.get()),
            stores: stores.collect(),
            lost_stores: recovery.lost.iter().map(|store| store.get()).collect(),
            ranges: recovery.ranges.iter().map(Range::from).collect(),
        }
    }

    fn loss(&self) -> String {
        let lossy = |it: &&Range| it.may_be_lost != Loss::Nothing.name();
        let (all, lossy) = (self.ranges.len(), self.ranges.iter().filter(lossy).count());
        format!("{lossy} of {all} ranges may have lost data")
    }

    /// Summarises the result and the next steps.
    fn advice(&self) -> String {
        let lost = self.loss();
        match self.written {
            true if self.new_cluster_id == Some(self.cluster_id) => format!(
                "these stores were recovered before and have not run since, so they stay in cluster {}. Start \
                 these nodes, then add new ones with empty directories",
                self.cluster_id
            ),
            true => format!(
                "{lost}. Start these nodes, then add new ones with empty directories. The lost nodes still belong \
                 to cluster {}: empty their directories before restarting them",
                self.cluster_id
            ),
            false => format!(
                "{lost}. Nothing has been written: back up the directories if you have the space, then run again \
                 with --yes"
            ),
        }
    }
}

fn recovered_table(recovered: &Recovered) -> Table {
    let mut rows = table(["RANGE", "START", "RESULT", "STORE", "SURVIVORS", "MAY BE LOST"]);
    for range in &recovered.ranges {
        let survivors = range.replicas.iter();
        let survivors =
            survivors.map(|it| format!("{}:{}.{}", it.store, it.last_term, it.last_index));
        rows.add_row(vec![
            name(RangeId(range.id)).trim_start_matches("range ").to_owned(),
            range.start_hex.clone(),
            range.result.to_owned(),
            range.store.map_or("-".to_owned(), |store| store.to_string()),
            survivors.collect::<Vec<_>>().join(" "),
            range.may_be_lost.replace('_', " "),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, RangeDescriptor, ReplicaDescriptor, ReplicaId, ReplicaRole};

    use super::*;

    #[test]
    fn the_json_has_the_documented_shape() {
        let only =
            ReplicaDescriptor { id: ReplicaId(9), store: StoreId(3), role: ReplicaRole::Voter };
        let descriptor = RangeDescriptor {
            id: RangeId(7),
            span: KeyRange::new("a", ""),
            replicas: vec![only],
            ..RangeDescriptor::default()
        };
        let range = |goes_on, loss| {
            let found = vec![(StoreId(3), 2, 12)];
            Range::from(&RecoveredRange { descriptor: descriptor.clone(), goes_on, loss, found })
        };
        let recovered = Recovered {
            written: false,
            cluster_id: 5,
            new_cluster_id: None,
            stores: vec![SurvivingStore { store: 3, dir: "d3".into() }],
            lost_stores: vec![1, 2],
            ranges: vec![
                range(Continuation::Alone, Loss::Newest),
                range(Continuation::Unchanged, Loss::Nothing),
            ],
        };
        assert_eq!(
            serde_json::to_string(&recovered).unwrap(),
            r#"{"written":false,"cluster_id":5,"new_cluster_id":null,"stores":[{"store":3,"dir":"d3"}],"lost_stores":[1,2],"ranges":[{"id":7,"start_hex":"61","end_hex":"","result":"alone","store":3,"may_be_lost":"newest","replicas":[{"store":3,"last_term":2,"last_index":12}]},{"id":7,"start_hex":"61","end_hex":"","result":"unchanged","store":null,"may_be_lost":"nothing","replicas":[{"store":3,"last_term":2,"last_index":12}]}]}"#
        );
        let advice = recovered.advice();
        assert!(advice.contains("1 of 2 ranges") && advice.contains("--yes"), "{advice}");
    }
}
