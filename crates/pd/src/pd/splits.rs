//! `SplitRegions`: splits at given keys, whoever leads the ranges that hold them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::SplitRegionRequest;
use cribwork_proto::metapb::Region;
use cribwork_types::limits::{KEY_BYTES_MAX, SPLIT_KEYS_MAX};
use cribwork_types::{RuntimeExt, key};

use crate::pd::leaders::{Leaders, Route};
use crate::place::Place;
use cribwork_rpc::ServerError;

/// How long one call splits. PD's clients wait 3 s for the answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Keys that a leader is asked to split at together: if time runs out meanwhile, none of them counts as done.
const KEYS_AT_ONCE: usize = 64;
/// Pause before a range is looked up again: by then placement knows of the last split.
const PAUSE: Duration = Duration::from_millis(25);

/// What came of the splits that somebody has asked for.
pub(super) struct Splits {
    /// How many of the keys a range begins at now, of a hundred.
    pub(super) percentage: u64,
    /// The ids of these ranges, whoever has made them.
    pub(super) begun: Vec<u64>,
}

/// A key as the leaders of ranges want it. PD is given it encoded, except by raw clients.
fn plain(key: Bytes) -> Bytes {
    match key::decode(&key) {
        Ok(plain) => plain.into(),
        Err(_) => key,
    }
}

/// Splits at `keys`, as many as there is time for: whoever asks again gets the rest done.
///
/// # Errors
/// [`ServerError::Invalid`] for a key that no range can begin at, and for too many of them.
pub(super) async fn split(place: &Place, keys: Vec<Bytes>) -> Result<Splits, ServerError> {
    let refuse = |why: String| Err(ServerError::Invalid(why));
    if keys.len() > SPLIT_KEYS_MAX {
        return refuse(format!("{} split keys, at most {SPLIT_KEYS_MAX} are allowed", keys.len()));
    }
    let mut left: BTreeSet<Bytes> = keys.into_iter().map(plain).collect();
    if let Some(key) = left.iter().find(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
        return refuse(format!("a split key of {} bytes: 1 to {KEY_BYTES_MAX}", key.len()));
    }
    let (asked, mut begun) = (left.len(), Vec::new());
    let leaders = Leaders::new(place.clone());
    let work = async {
        while !left.is_empty() {
            match split_one_range(&leaders, &left).await {
                Ok(ranges) => {
                    for range in ranges {
                        if left.remove(&plain(range.start_key)) {
                            begun.push(range.id);
                        }
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "splits have to wait");
                    leaders.runtime().sleep(PAUSE).await;
                }
            }
        }
    };
    // The answer says how far they got.
    let _ = leaders.runtime().timeout(PATIENCE, work).await;
    let percentage = (begun.len() * 100).checked_div(asked).unwrap_or(0) as u64;
    Ok(Splits { percentage, begun })
}

/// Splits the range that holds the first of `keys` (plain) there, and at others that it holds; what became of it.
async fn split_one_range(
    leaders: &Leaders,
    keys: &BTreeSet<Bytes>,
) -> Result<Vec<Region>, ServerError> {
    let first = keys.first().cloned().unwrap_or_default();
    let Route { mut client, context, end } = leaders.route(&key::encode(&first).into()).await?;
    let is_inside = |key: &&Bytes| end.is_empty() || key::encode(key)[..] < end[..];
    let request = SplitRegionRequest {
        context: Some(context),
        split_keys: keys.iter().take_while(is_inside).take(KEYS_AT_ONCE).cloned().collect(),
        ..SplitRegionRequest::default()
    };
    let answer = client.split_region(request).await?.into_inner();
    match (answer.region_error, answer.errors.into_iter().next()) {
        (Some(error), _) => Err(ServerError::NotFound(error.message)),
        (None, Some(error)) => Err(ServerError::Invalid(error.abort)),
        (None, None) => Ok(answer.regions),
    }
}
