//! What backup commands have reported: one row for each chain. Only the console depends on them.

use std::collections::BTreeMap;

use cribwork_proto::cribwork::backups::record_request::Report;
use cribwork_proto::cribwork::backups::{Chain, Failure, RecordRequest};
use cribwork_proto::cribwork::feed::Span;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::requested_spans;
use cribwork_types::FeatureLevel;

use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

/// Maximum number of chains. A script that backs up to a new location each day replaces the oldest.
const CHAINS_MAX: u64 = 64;
const WINDOWS_MAX: usize = 64;
/// The limit of a location, and of each text of a failure.
const TEXT_BYTES_MAX: usize = 1024;

/// The id of a row, and its new value; `None` deletes it.
type Update = (u64, Option<Chain>);

fn check(request: &RecordRequest) -> Result<(), ServerError> {
    let mut texts = vec![&request.location];
    if let Some(Report::Failed(it)) = &request.report {
        texts.extend([&it.code, &it.message, &it.hint]);
    }
    let why = if request.location.is_empty() || request.report.is_none() {
        "a backup's report needs a location and a result".to_owned()
    } else if texts.iter().any(|it| it.len() > TEXT_BYTES_MAX) {
        format!("each text of a backup's report has at most {TEXT_BYTES_MAX} bytes")
    } else if request.coverage.as_ref().is_some_and(|it| it.windows.len() > WINDOWS_MAX) {
        format!("a backup's report has at most {WINDOWS_MAX} windows")
    } else {
        return Ok(());
    };
    Err(ServerError::Invalid(why))
}

/// The row that `request` changes, if any.
fn plan(
    chains: &BTreeMap<u64, Chain>,
    request: RecordRequest,
    now_ms: u64,
) -> Result<Option<Update>, ServerError> {
    check(&request)?;
    let RecordRequest { location, spans, report, coverage } = request;
    let spans: Vec<Span> =
        requested_spans(&spans)?.spans().iter().cloned().map(Into::into).collect();
    let found = chains.iter().find(|(_, it)| it.location == location && it.spans == spans);
    let (id, mut chain) = match found {
        Some((id, chain)) => (*id, chain.clone()),
        None if matches!(report, Some(Report::Pruned(_) | Report::Forget(_))) => return Ok(None),
        None => {
            // An unused id sorts first.
            let id = (0..CHAINS_MAX).min_by_key(|id| chains.get(id).map(|it| it.updated_ms));
            (id.unwrap_or(0), Chain { location, spans, ..Chain::default() })
        }
    };
    match report {
        Some(Report::Succeeded(backup)) => {
            (chain.newest, chain.coverage, chain.failure) = (Some(backup), coverage, None);
        }
        Some(Report::Failed(failure)) => {
            chain.failure = Some(Failure { time_ms: now_ms, ..failure });
        }
        Some(Report::Pruned(_)) => chain.coverage = coverage,
        Some(Report::Forget(_)) | None => return Ok(Some((id, None))),
    }
    Ok(Some((id, Some(Chain { updated_ms: now_ms, ..chain }))))
}

impl PlacementDriver {
    pub(crate) async fn record_backup(&self, request: RecordRequest) -> Result<(), ServerError> {
        let now_ms = self.take_timestamps(1).await?.physical_ms();
        let rows = |state: &LeaderState| {
            state.check_level(FeatureLevel::MIGRATION)?;
            let update = plan(&state.backups, request, now_ms)?;
            let row = update.as_ref().map(|(id, chain)| meta_storage::backups(*id, chain.as_ref()));
            Ok((Vec::from_iter(row), update))
        };
        let store = |state: &mut LeaderState, update: &Option<Update>| match update {
            Some((id, Some(chain))) => drop(state.backups.insert(*id, chain.clone())),
            Some((id, None)) => drop(state.backups.remove(id)),
            None => {}
        };
        self.change(rows, store).await.map(drop)
    }

    pub(crate) async fn list_backups(&self) -> Result<Vec<Chain>, ServerError> {
        // Proves that this node still leads.
        self.take_timestamps(1).await?;
        self.with_state(|state| {
            state.check_level(FeatureLevel::MIGRATION)?;
            Ok(state.backups.values().cloned().collect())
        })?
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::backups::{Backup, Coverage};

    use super::*;

    fn request(location: &str, report: Report) -> RecordRequest {
        RecordRequest { location: location.to_owned(), report: Some(report), ..Default::default() }
    }

    fn success(location: &str) -> RecordRequest {
        let report = Report::Succeeded(Backup::default());
        RecordRequest { coverage: Some(Coverage::default()), ..request(location, report) }
    }

    fn record(chains: &mut BTreeMap<u64, Chain>, request: RecordRequest, now_ms: u64) -> Chain {
        let (id, chain) = plan(chains, request, now_ms).unwrap().unwrap();
        chains.insert(id, chain.unwrap());
        chains[&id].clone()
    }

    #[test]
    fn a_failure_keeps_the_last_backup_and_only_a_success_ends_it() {
        let chains = &mut BTreeMap::new();
        record(chains, success("/a"), 1);
        let failed = record(chains, request("/a", Report::Failed(Failure::default())), 2);
        assert!(failed.newest.is_some() && failed.coverage.is_some());
        let pruned = record(chains, request("/a", Report::Pruned(true)), 3);
        assert_eq!(pruned.failure.unwrap().time_ms, 2);
        assert_eq!(record(chains, success("/a"), 4).failure, None);
        assert_eq!(plan(chains, request("/a", Report::Forget(true)), 5).unwrap(), Some((0, None)));
    }

    #[test]
    fn a_report_about_other_keys_leaves_a_chain_alone() {
        let chains = &mut BTreeMap::new();
        record(chains, success("/a"), 1);
        let spans = vec![Span { start: "a".into(), end: "b".into() }];
        let forget = RecordRequest { spans, ..request("/a", Report::Forget(true)) };
        assert_eq!(plan(chains, forget, 2).unwrap(), None);
    }

    #[test]
    fn the_chain_that_reported_longest_ago_is_replaced() {
        let chains = &mut BTreeMap::new();
        for day in 0..100 {
            record(chains, success("/hourly"), day);
            record(chains, success(&format!("/{day}")), day);
        }
        let has = |location: &str| chains.values().any(|it| it.location == location);
        assert_eq!(["/hourly", "/36", "/37", "/99"].map(has), [true, false, true, true]);
        assert!(plan(chains, success(&"a".repeat(TEXT_BYTES_MAX + 1)), 0).is_err());
    }
}
