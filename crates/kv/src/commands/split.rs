//! `SplitRegion`: splits that a client requests.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::keyspace::{Scope, scope_of};
use cribwork_proto::kvrpcpb::{Context, SplitRegionRequest, SplitRegionResponse};
use cribwork_proto::metapb::Region;
use cribwork_types::{FeatureLevel, KeyRange, key};

use crate::commands::raw_relay::by_key;
use crate::request::call::Call;
use crate::request::checks;
use crate::request::failure::{self, Failure};
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::covering::{Covering, Divisible, Relay};
use crate::scheduler::relay::RELAYED;

/// Maximum keys of one request. client-go sends up to 2,049.
const SPLIT_KEYS_MAX: usize = 4096;

fn keys(request: &SplitRegionRequest) -> &[Bytes] {
    match request.split_keys.is_empty() {
        true => std::slice::from_ref(&request.split_key),
        false => &request.split_keys,
    }
}

fn check_keys(keys: &[Bytes]) -> Result<(), Failure> {
    if keys.len() > SPLIT_KEYS_MAX {
        let why = format!("{} split keys, at most {SPLIT_KEYS_MAX} are allowed", keys.len());
        return Err(Failure::Refused(why));
    }
    keys.iter().try_for_each(|plain| match plain.is_empty() {
        true => Err(Failure::Refused("a split key is empty".into())),
        false => checks::key(plain),
    })
}

/// The bounds to split at, in descending order. The part that remains to be split is then always the left one, which
/// keeps the range id and the leader.
///
/// While an older node is in the cluster, TiKV's clients get encodings for raw keys too.
fn bounds(
    request: &SplitRegionRequest,
    scheduler: &Scheduler,
    origin: &Origin,
) -> Result<Vec<Bytes>, Failure> {
    let keys = keys(request);
    check_keys(keys)?;
    let mut bounds: Vec<Bytes> = keys.iter().map(|plain| key::encode(plain).into()).collect();
    if request.is_raw_kv {
        let exact: Vec<Bytes> = keys.iter().map(|plain| key::raw_split_bound(plain)).collect();
        match scheduler.multi.features() {
            Some(level) if level >= FeatureLevel::GROWTH => bounds = exact,
            Some(_) if origin.dialect.is_tikv() => {}
            _ if bounds == exact => {}
            _ => return Err(scheduler.busy("raw keys split once every node runs this release")),
        }
    }
    bounds.sort_unstable_by(|one, other| other.cmp(one));
    bounds.dedup();
    Ok(bounds)
}

/// The response that lists `ranges`, which ascend, as the sender of `request` sees them.
fn response(request: &SplitRegionRequest, ranges: Vec<Region>) -> SplitRegionResponse {
    let view = BoundsView::of_context(request.context());
    // A raw client that sees covering regions needs the new raw-only ranges to scatter them.
    let show = |range: Region| match view.show(range.clone()) {
        None if request.is_raw_kv => BoundsView::Raw.show(range),
        shown => shown,
    };
    let regions: Vec<Region> = ranges.into_iter().filter_map(show).collect();
    let (left, right) = (regions.first().cloned(), regions.last().cloned());
    SplitRegionResponse { left, right, regions, ..Default::default() }
}

impl Divisible for SplitRegionRequest {
    fn reaches(&self, span: &KeyRange) -> bool {
        self.is_raw_kv && keys(self).iter().any(|it| span.contains(&key::raw_split_bound(it)))
    }

    async fn relay(self, relay: &Relay) -> Result<SplitRegionResponse, Failure> {
        check_keys(keys(&self))?;
        let items = keys(&self).iter().map(|it| (key::raw_split_bound(it), it.clone()));
        let items = items.filter(|(bound, _)| *bound != relay.shown.span.end).collect();
        let build = |items: &[(Bytes, Bytes)]| Self {
            // A leader reports a partial split of a relayed request as an error.
            context: Some(Context { request_source: RELAYED.to_owned(), ..Context::default() }),
            split_keys: items.iter().map(|(_, plain)| plain.clone()).collect(),
            is_raw_kv: true,
            ..Self::default()
        };
        let mut ranges = Vec::new();
        let take = |made: SplitRegionResponse| {
            ranges.extend(made.regions);
            Ok(())
        };
        by_key(relay, items, build, take).await?;
        Ok(response(&self, ranges))
    }
}

impl Command for SplitRegionRequest {
    const COVERING: Option<Covering<Self>> = Self::DIVIDED;

    async fn run(
        mut self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<SplitRegionResponse, Failure> {
        // The raw keys of a keyspace are stored encoded.
        self.is_raw_kv &= scope_of(self.context()) != Scope::Keyspace;
        let mut bounds = bounds(&self, scheduler, origin)?;
        let target = scheduler.target(self.context())?;
        let token = target.replica.token().await?;
        let range = target.replica.descriptor();
        target.check(&scheduler.multi, token.term(), &range)?;
        // A raw key sorts before its own encoding, so a repeated split arrives at the range that ends at that bound.
        let ends = [range.span.end.clone(), key::ceiling(&range.span.end)];
        bounds.retain(|bound| !self.is_raw_kv || !ends.contains(bound));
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
        let asked = |it: &&Region| bounds.binary_search_by(|bound| it.start_key.cmp(bound)).is_ok();
        if regions.iter().filter(asked).count() < bounds.len() && origin.dialect.is_tikv() {
            // TiKV's clients treat any successful response as complete. This error makes them retry the rest.
            return Err(target.epoch_not_match(&scheduler.multi));
        }
        regions.push((&left).into());
        regions.reverse();
        Ok(response(&self, regions))
    }
}
