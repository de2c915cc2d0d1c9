//! Request validation: size limits, and features that this server does not support.

use bytes::Bytes;
use cribwork_mvcc::raw::raw_cf;
use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_types::FeatureLevel;
use cribwork_types::limits::{BATCH_KEYS_MAX, KEY_BYTES_MAX, SCAN_LIMIT_MAX, VALUE_BYTES_MAX};
use cribwork_types::{Cf, ClusterId};

use crate::request::failure::Failure;

fn refused<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Refused(text))
}

/// Refuses a feature that this server does not support.
pub(crate) fn unsupported<T>(feature: &str) -> Result<T, Failure> {
    refused(format!("{feature} is not supported by this server"))
}

/// Refuses `feature` if the request asks for it.
pub(crate) fn without(feature: &str, asked_for: bool) -> Result<(), Failure> {
    if asked_for { unsupported(feature) } else { Ok(()) }
}

/// Checks the API version and the cluster id of a request.
pub(crate) fn context(context: &Context, cluster: ClusterId) -> Result<(), Failure> {
    let known = kvrpcpb::ApiVersion::V1 as i32..=kvrpcpb::ApiVersion::V2 as i32;
    without("api_version other than V1, V1TTL and V2", !known.contains(&context.api_version))?;
    if context.cluster_id != 0 && context.cluster_id != cluster.get() {
        let asked = context.cluster_id;
        return refused(format!("this is cluster {cluster}, the request is for {asked}"));
    }
    Ok(())
}

/// The column family for a `cf` name of the raw API.
pub(crate) fn cf(name: &str) -> Result<Cf, Failure> {
    match raw_cf(name) {
        Some(cf) => Ok(cf),
        None => refused(format!("unknown cf {name:?}: expected default, lock or write")),
    }
}

/// Checks the length of a key.
pub(crate) fn key(key: &[u8]) -> Result<(), Failure> {
    match key.len() {
        0..=KEY_BYTES_MAX => Ok(()),
        // SurrealDB looks for TiKV's name of this error.
        length => refused(format!(
            "a key of {length} bytes, at most {KEY_BYTES_MAX} are allowed (KeyTooLarge)"
        )),
    }
}

/// Checks the length of a value.
pub(crate) fn value(value: &[u8]) -> Result<(), Failure> {
    match value.len() {
        0..=VALUE_BYTES_MAX => Ok(()),
        length => {
            refused(format!("a value of {length} bytes, at most {VALUE_BYTES_MAX} are allowed"))
        }
    }
}

/// Checks the number of keys, pairs or intervals in one request.
pub(crate) fn count(count: usize) -> Result<(), Failure> {
    match count {
        0..=BATCH_KEYS_MAX => Ok(()),
        _ => refused(format!("{count} keys in one request, at most {BATCH_KEYS_MAX} are allowed")),
    }
}

/// Checks the number and the lengths of a request's keys.
pub(crate) fn keys(keys: &[Bytes]) -> Result<(), Failure> {
    count(keys.len())?;
    keys.iter().try_for_each(|one| key(one))
}

/// Checks the pairs of a batch put, and returns the TTL of each by index. A request has one for each pair, one for all,
/// or only the deprecated `ttl` field.
pub(crate) fn batch_put(
    request: &kvrpcpb::RawBatchPutRequest,
) -> Result<impl Fn(usize) -> u64 + Send + use<>, Failure> {
    count(request.pairs.len())?;
    request.pairs.iter().try_for_each(|pair| key(&pair.key).and_then(|()| value(&pair.value)))?;
    let ttls = match request.ttls.len() {
        0 => vec![request.ttl],
        count if count == 1 || count == request.pairs.len() => request.ttls.clone(),
        count => return refused(format!("{count} ttls for {} pairs", request.pairs.len())),
    };
    Ok(move |index| ttls.get(index).or(ttls.first()).copied().unwrap_or_default())
}

/// Checks the limit of a raw scan.
pub(crate) fn scan_limit(limit: u32) -> Result<usize, Failure> {
    match limit {
        0..=SCAN_LIMIT_MAX => Ok(limit as usize),
        _ => refused(format!("a scan limit of {limit}, at most {SCAN_LIMIT_MAX} is allowed")),
    }
}

/// Refuses `what` unless the cluster's `level` is at least the `needed` one.
pub(crate) fn level(level: FeatureLevel, needed: FeatureLevel, what: &str) -> Result<(), Failure> {
    match level >= needed {
        true => Ok(()),
        false => Err(Failure::Refused(format!(
            "{what} need feature level {needed}, and the cluster has {level}: \
             upgrade all nodes, and turn hold_features off"
        ))),
    }
}
