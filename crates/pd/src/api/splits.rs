//! `SplitRegions`: splits ranges at the given keys, by sending requests to their leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::SplitRegionRequest;
use cribwork_proto::metapb::Region;
use cribwork_rpc::ServerError;
use cribwork_types::limits::{KEY_BYTES_MAX, SPLIT_KEYS_MAX};
use cribwork_types::{FeatureLevel, RuntimeExt, key};

use crate::api::check_split_bound;
use crate::api::kv_client::InternalKvClient;
use crate::leader::PlacementDriver;

/// Time limit of one call. PD's clients wait 3 s for the response.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// Maximum number of keys per request to a leader. If the time limit expires during a request, none of its keys counts
/// as done.
const KEYS_AT_ONCE: usize = 512;
/// Pause before a range is looked up again, so that the placement leader has learned of the last split.
const PAUSE: Duration = Duration::from_millis(25);

/// The result of a `SplitRegions` call.
pub(super) struct Splits {
    /// The percentage of the keys at which a range now starts.
    pub(super) percentage: u64,
    /// The ids of those ranges, including any that existed before.
    pub(super) range_ids: Vec<u64>,
}

/// A key for a range's leader.
struct SplitKey {
    plain: Bytes,
    is_raw: bool,
}

/// A requested key, after its bound. Clients send encoded keys to PD, except for raw clients.
fn split_key(key: Bytes, allows_raw: bool) -> (Bytes, SplitKey) {
    let (bound, plain, is_raw) = match key::decode(&key) {
        Ok(plain) => (key, plain.into(), false),
        Err(_) if allows_raw => (key::raw_split_bound(&key), key, true),
        Err(_) => (key::encode(&key).into(), key, false),
    };
    (bound, SplitKey { plain, is_raw })
}

/// Splits at as many of `keys` as the time limit allows. Repeating the call handles the rest.
///
/// # Errors
/// [`ServerError::Invalid`] for an invalid split key, or too many keys.
pub(super) async fn split(
    driver: &PlacementDriver,
    keys: Vec<Bytes>,
) -> Result<Splits, ServerError> {
    let refuse = |why: String| Err(ServerError::Invalid(why));
    if keys.len() > SPLIT_KEYS_MAX {
        return refuse(format!("{} split keys, at most {SPLIT_KEYS_MAX} are allowed", keys.len()));
    }
    let allows_raw = driver.parts().multi.features() >= Some(FeatureLevel::GROWTH);
    let mut left: BTreeMap<_, _> = keys.into_iter().map(|key| split_key(key, allows_raw)).collect();
    let mut lengths = left.values().map(|key| key.plain.len());
    if let Some(length) = lengths.find(|length| !(1..=KEY_BYTES_MAX).contains(length)) {
        return refuse(format!(
            "a split key has {length} bytes, but must have 1 to {KEY_BYTES_MAX}"
        ));
    }
    left.keys().try_for_each(|bound| check_split_bound(bound))?;
    let (asked, mut range_ids) = (left.len(), Vec::new());
    let kv = InternalKvClient::new(driver.clone());
    let work = async {
        while !left.is_empty() {
            match split_one_range(&kv, &left).await {
                Ok(ranges) => {
                    for range in ranges {
                        if left.remove(&range.start_key).is_some() {
                            range_ids.push(range.id);
                        }
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "a split failed; retrying");
                    kv.runtime().sleep(PAUSE).await;
                }
            }
        }
    };
    // After a timeout, the response reports the progress.
    let _ = kv.runtime().timeout(TIME_LIMIT, work).await;
    let percentage = (range_ids.len() * 100).checked_div(asked).unwrap_or(0) as u64;
    Ok(Splits { percentage, range_ids })
}

/// Splits the region that contains the first of the bounds, at those of the same API that it contains. Returns the
/// resulting ranges.
async fn split_one_range(
    kv: &InternalKvClient,
    keys: &BTreeMap<Bytes, SplitKey>,
) -> Result<Vec<Region>, ServerError> {
    let Some((first, SplitKey { is_raw, .. })) = keys.first_key_value() else {
        return Ok(Vec::new());
    };
    let leader = kv.leader(first).await?;
    let (end, is_raw_kv) = (leader.end(), *is_raw);
    let inside = keys.iter().take_while(|(bound, _)| end.is_empty() || *bound < end);
    let alike = inside.filter(|(_, key)| key.is_raw == is_raw_kv);
    let split_keys = alike.take(KEYS_AT_ONCE).map(|(_, key)| key.plain.clone()).collect();
    let request = SplitRegionRequest { split_keys, is_raw_kv, ..Default::default() };
    Ok(leader.send(request).await?.regions)
}
