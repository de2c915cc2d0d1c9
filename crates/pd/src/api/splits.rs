//! `SplitRegions`: splits ranges at the given keys, by sending requests to their leaders.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::SplitRegionRequest;
use cribwork_proto::metapb::Region;
use cribwork_rpc::ServerError;
use cribwork_types::limits::{KEY_BYTES_MAX, SPLIT_KEYS_MAX};
use cribwork_types::{RuntimeExt, key};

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

/// Decodes a key for a range's leader. Clients send encoded keys to PD, except for raw clients.
fn plain(key: Bytes) -> Bytes {
    match key::decode(&key) {
        Ok(plain) => plain.into(),
        Err(_) => key,
    }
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
    let mut left: BTreeSet<Bytes> = keys.into_iter().map(plain).collect();
    if let Some(key) = left.iter().find(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
        let length = key.len();
        return refuse(format!(
            "a split key has {length} bytes, but must have 1 to {KEY_BYTES_MAX}"
        ));
    }
    left.iter().try_for_each(|plain| check_split_bound(&key::encode(plain)))?;
    let (asked, mut range_ids) = (left.len(), Vec::new());
    let kv = InternalKvClient::new(driver.clone());
    let work = async {
        while !left.is_empty() {
            match split_one_range(&kv, &left).await {
                Ok(ranges) => {
                    for range in ranges {
                        if left.remove(&plain(range.start_key)) {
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

/// Splits the range that contains the first of the unencoded `keys`, at the keys that it contains. Returns the
/// resulting ranges.
async fn split_one_range(
    kv: &InternalKvClient,
    keys: &BTreeSet<Bytes>,
) -> Result<Vec<Region>, ServerError> {
    let first = keys.first().cloned().unwrap_or_default();
    let leader = kv.leader(&key::encode(&first).into()).await?;
    let inside = keys.iter().take_while(|key| leader.ends_after(key));
    let split_keys = inside.take(KEYS_AT_ONCE).cloned().collect();
    Ok(leader.send(SplitRegionRequest { split_keys, ..Default::default() }).await?.regions)
}
