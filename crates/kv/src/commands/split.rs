//! `SplitRegion`: splits that a client requests.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{SplitRegionRequest, SplitRegionResponse};
use cribwork_proto::metapb::Region;
use cribwork_types::key;

use crate::request::call::Call;
use crate::request::checks;
use crate::request::failure::{self, Failure};
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;

/// Maximum keys of one request. client-go sends up to 2,049.
const SPLIT_KEYS_MAX: usize = 4096;

/// The bounds to split at, in descending order. The part that remains to be split is then always the left one, which
/// keeps the range id and the leader. Bounds are encoded keys, for the raw API too.
fn bounds(request: &SplitRegionRequest) -> Result<Vec<Bytes>, Failure> {
    let keys = match request.split_keys.is_empty() {
        true => std::slice::from_ref(&request.split_key),
        false => &request.split_keys,
    };
    if keys.len() > SPLIT_KEYS_MAX {
        let why = format!("{} split keys, at most {SPLIT_KEYS_MAX} are allowed", keys.len());
        return Err(Failure::Refused(why));
    }
    let mut bounds = Vec::with_capacity(keys.len());
    for plain in keys {
        checks::key(plain)?;
        if plain.is_empty() {
            return Err(Failure::Refused("a split key is empty".into()));
        }
        bounds.push(Bytes::from(key::encode(plain)));
    }
    bounds.sort_unstable_by(|one, other| other.cmp(one));
    bounds.dedup();
    Ok(bounds)
}

impl Command for SplitRegionRequest {
    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<SplitRegionResponse, Failure> {
        let mut bounds = bounds(&self)?;
        let target = scheduler.target(self.context())?;
        let token = target.replica.token().await?;
        let range = target.replica.descriptor();
        target.check(&scheduler.multi, token.term(), &range)?;
        // A raw key sorts before its own encoding, so a repeated split arrives at the range that ends at that bound.
        bounds.retain(|bound| !self.is_raw_kv || *bound != range.span.end);
        for bound in &bounds {
            if !range.span.contains(bound) {
                return Err(failure::key_not_in_region(bound, &range));
            }
        }
        let mut regions: Vec<Region> = Vec::with_capacity(bounds.len() + 1);
        let mut left = range.as_ref().clone();
        bounds.retain(|bound| *bound != left.span.start);
        let mut rest = &bounds[..];
        while !rest.is_empty() {
            let made = match scheduler.ranges.split_many_here(range.id, rest).await {
                Ok(made) => made,
                Err(error) if regions.is_empty() => return Err(error.into()),
                // An error would mean that no split was made. The caller sees in the response which ones are missing.
                Err(error) => {
                    tracing::info!(range = %range.id, %error, "only some of the requested splits succeeded");
                    break;
                }
            };
            for (shrunk, right) in made {
                regions.push((&right).into());
                left = shrunk;
            }
            rest = &rest[rest.partition_point(|bound| !left.span.contains(bound))..];
        }
        if regions.len() < bounds.len() && origin.dialect.is_tikv() {
            // TiKV's clients treat any successful response as complete. This error makes them retry the rest.
            return Err(target.epoch_not_match(&scheduler.multi));
        }
        regions.push((&left).into());
        regions.reverse();
        Ok(SplitRegionResponse {
            left: regions.first().cloned(),
            right: regions.last().cloned(),
            regions,
            ..Default::default()
        })
    }
}
