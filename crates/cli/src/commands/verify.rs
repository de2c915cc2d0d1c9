//! `verify`: a consistency check. The replicas of each range checksum their data at the same log index.

use std::time::Duration;

use cribwork_client::AdminClient;
use cribwork_proto::cribwork::admin;
use cribwork_types::RangeId;
use futures::StreamExt;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::context::Context;
use crate::output::failure::{Failure, exit};
use crate::output::{print, stderr_line, table};

/// Number of ranges checked concurrently.
const CONCURRENCY: usize = 4;
/// Their total size, in MiB. Each replica has only a few seconds for its checksums.
const CONCURRENT_MIB_MAX: u32 = 384;
/// Maximum attempts to get a checksum from every replica of a range. A replica may be moving to another store, or may
/// have been restored from a snapshot.
const ATTEMPTS: u32 = 5;
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A range with inconsistent replicas.
#[derive(Debug, Serialize)]
struct InconsistentRange {
    range: u64,
    index: u64,
    stores: Vec<u64>,
}

/// A replica that could not be compared.
#[derive(Debug, Serialize)]
struct MissingReplica {
    range: u64,
    /// 0 if the whole range could not be checked.
    store: u64,
    why: String,
}

/// The output of `verify`.
#[derive(Debug, Default, Serialize)]
struct Verdict {
    ranges: u64,
    compared: u64,
    differing: Vec<InconsistentRange>,
    missing: Vec<MissingReplica>,
    ok: bool,
}

impl Verdict {
    fn add(&mut self, range: RangeId, found: Result<admin::VerifyRangeResponse, String>) {
        self.ranges += 1;
        let missing = |store, why| MissingReplica { range: range.get(), store, why };
        match found {
            Err(why) => self.missing.push(missing(0, why)),
            Ok(found) => {
                let unchecked = found.replicas.iter().filter(|it| !it.missing.is_empty());
                let unchecked: Vec<_> =
                    unchecked.map(|it| missing(it.store, it.missing.clone())).collect();
                self.compared += u64::from(unchecked.is_empty());
                self.missing.extend(unchecked);
                if !found.differing_stores.is_empty() {
                    let stores = found.differing_stores;
                    let differing =
                        InconsistentRange { range: found.range, index: found.index, stores };
                    self.differing.push(differing);
                }
            }
        }
    }

    fn result(&self) -> Result<(), Failure> {
        if !self.differing.is_empty() {
            let message = format!("{} ranges have inconsistent replicas", self.differing.len());
            let hint =
                "to find the differing keys, stop the nodes and run `cribwork store compare`";
            return Err(Failure {
                exit: exit::VIOLATED,
                ..Failure::new("CW-CLI-DIFFERENT", message, hint)
            });
        }
        match self.missing.len() {
            0 => Ok(()),
            count => {
                let message = format!("{count} replicas could not be compared");
                let hint = "check that all nodes are up; the output lists the missing replicas";
                Err(Failure::new("CW-CLI-NOT-COMPARED", message, hint))
            }
        }
    }
}

pub(crate) async fn verify(context: &Context, only: Option<u64>) -> Result<(), Failure> {
    let admin = &context.admin().with_timeout(context.global.move_timeout());
    let all = admin.ranges().await?;
    let wanted: Vec<_> = all.iter().filter(|range| only.is_none_or(|id| id == range.id)).collect();
    if wanted.is_empty() {
        let message = format!("range {} does not exist", only.unwrap_or_default());
        let hint = "list the ranges with `cribwork ranges`";
        return Err(Failure::new("CW-CLI-NOT-FOUND", message, hint));
    }
    let bar = ProgressBar::new(wanted.len() as u64).with_style(
        ProgressStyle::with_template("{wide_bar} {pos}/{len} ranges compared, {eta} left")
            .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    let budget = &tokio::sync::Semaphore::new(CONCURRENT_MIB_MAX as usize);
    let compared = wanted.into_iter().map(|range| async move {
        let mib = (range.size_bytes >> 20).min(CONCURRENT_MIB_MAX.into());
        let (_share, id) = (budget.acquire_many(mib as u32).await, RangeId(range.id));
        (id, verify_range(context, admin, id).await)
    });
    let mut compared = futures::stream::iter(compared).buffer_unordered(CONCURRENCY);
    let mut verdict = Verdict::default();
    while let Some((id, found)) = compared.next().await {
        bar.inc(1);
        match found {
            // The range was merged away after it was listed.
            Ok(None) => {}
            Ok(Some(found)) => verdict.add(id, Ok(found)),
            Err(why) => verdict.add(id, Err(why)),
        }
    }
    bar.finish_and_clear();
    verdict.ok = verdict.differing.is_empty() && verdict.missing.is_empty();
    verdict.differing.sort_by_key(|it| it.range);
    verdict.missing.sort_by_key(|it| (it.range, it.store));
    print(context.global.output, &verdict, |verdict| {
        let mut rows = table(["RANGES", "COMPARED", "INCONSISTENT", "NOT COMPARED"]);
        let counts = [verdict.differing.len(), verdict.missing.len()];
        rows.add_row([
            verdict.ranges.to_string(),
            verdict.compared.to_string(),
            counts[0].to_string(),
            counts[1].to_string(),
        ]);
        rows
    })?;
    for it in &verdict.differing {
        stderr_line(&format!(
            "range {} is inconsistent on stores {:?} at index {}",
            it.range, it.stores, it.index
        ));
    }
    for it in &verdict.missing {
        stderr_line(&format!("range {}, store {}: not compared: {}", it.range, it.store, it.why));
    }
    verdict.result()
}

/// Checks one range, retrying while replicas are missing. Returns `None` if the range no longer exists.
async fn verify_range(
    context: &Context,
    admin: &AdminClient,
    id: RangeId,
) -> Result<Option<admin::VerifyRangeResponse>, String> {
    let mut attempt = 1;
    loop {
        let found = admin.verify_range(id).await;
        let complete = match &found {
            Ok(found) => {
                found.replicas.iter().all(|it| it.missing.is_empty())
                    || !found.differing_stores.is_empty()
            }
            Err(error) if error.is_denied() => true,
            Err(_) => match admin.range(id).await {
                Ok(None) => return Ok(None),
                _ => false,
            },
        };
        if complete || attempt == ATTEMPTS || context.time_left(RETRY_DELAY) < RETRY_DELAY {
            return found.map(Some).map_err(|error| error.to_string());
        }
        attempt += 1;
        context.runtime.sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(differing: &[u64], unchecked: &[u64]) -> admin::VerifyRangeResponse {
        let replica = |store| admin::ReplicaSums {
            store,
            missing: if unchecked.contains(&store) { "down".to_owned() } else { String::new() },
            ..Default::default()
        };
        admin::VerifyRangeResponse {
            range: 7,
            index: 9,
            replicas: [1, 2, 3].map(replica).into(),
            differing_stores: differing.to_vec(),
        }
    }

    fn status(all: Vec<Result<admin::VerifyRangeResponse, String>>) -> (u8, Verdict) {
        let mut verdict = Verdict::default();
        all.into_iter().for_each(|found| verdict.add(RangeId(7), found));
        (verdict.result().map_or_else(|failure| failure.exit, |()| 0), verdict)
    }

    #[test]
    fn inconsistency_is_a_violation_and_a_missing_replica_a_failure() {
        let (exit, verdict) = status(vec![Ok(found(&[], &[])); 2]);
        assert_eq!((exit, verdict.ranges, verdict.compared), (0, 2, 2));
        let (exit, verdict) = status(vec![Ok(found(&[], &[2])), Err("no leader".to_owned())]);
        assert_eq!((exit, verdict.compared, verdict.missing.len()), (exit::FAILED, 0, 2));
        let (exit, verdict) = status(vec![Ok(found(&[3], &[2])), Ok(found(&[], &[]))]);
        assert_eq!((exit, verdict.compared), (exit::VIOLATED, 1));
        assert_eq!(verdict.differing[0].stores, [3]);
    }
}
