//! `SplitRegion`: splits that a client asks for.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{SplitRegionRequest, SplitRegionResponse};
use cribwork_proto::metapb::Region;
use cribwork_types::key;

use crate::call::{Call, Command};
use crate::checks;
use crate::core::Core;
use crate::failure::{self, Failure};
use cribwork_rpc::dialect::Dialect;

/// Most keys of one request. client-go sends up to 2,049.
const SPLIT_KEYS_MAX: usize = 4096;

/// Bounds to split at, from the last to the first: then the part that is left to split is always the
/// left one, which keeps range id and leader. Every bound is an encoding, whichever API asks for it.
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
    async fn run(self, core: &Arc<Core>, dialect: Dialect) -> Result<SplitRegionResponse, Failure> {
        let mut bounds = bounds(&self)?;
        let target = core.target(self.context())?;
        let token = target.replica.token().await?;
        let range = target.replica.descriptor();
        target.check(&core.multi, token.term(), &range)?;
        // A raw key lies left of its own encoding, so a repeated split arrives at the range that ends there.
        bounds.retain(|bound| !self.is_raw_kv || *bound != range.span.end);
        for bound in &bounds {
            if !range.span.contains(bound) {
                return Err(failure::key_not_in_region(bound, &range));
            }
        }
        let mut regions: Vec<Region> = Vec::with_capacity(bounds.len() + 1);
        let mut left = range.as_ref().clone();
        for bound in bounds {
            if bound == left.span.start {
                continue;
            }
            let (rest, right) = match core.ranges.split_here(range.id, bound).await {
                Ok(both) => both,
                Err(error) if regions.is_empty() => return Err(error.into()),
                // TiKV's clients take any answer for "all done". On this error they ask again for the rest.
                Err(_) if dialect.is_tikv() => {
                    return Err(target.epoch_not_match(&core.multi));
                }
                // An error would say that nothing has happened. Whoever asked sees what is missing.
                Err(error) => {
                    tracing::info!(range = %range.id, %error, "only some of the splits are made");
                    break;
                }
            };
            regions.push((&right).into());
            left = rest;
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
