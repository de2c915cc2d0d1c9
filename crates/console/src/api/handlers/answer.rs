//! What all responses share: the age of their data, the nodes that are missing, and escaped keys.

use axum::Json;
use axum::response::{IntoResponse, Response};
use cribwork_rpc::ServerError;
use serde::Serialize;
use serde_json::Value;
use tonic::Code;

use crate::api::sources::{Cluster, Reading, Target};
use crate::error::ApiError;
use crate::shapes::{Id, escaped, plain};

pub(super) const OLD_BUILD: &str = "it runs an older build";

pub(super) type Answer = Result<Response, ApiError>;

#[derive(Serialize)]
struct Missing {
    store: Id,
    address: String,
    reason: String,
    old_build: bool,
}

/// Describes the readings that went into a response.
#[derive(Default, Serialize)]
pub(super) struct Meta {
    time_ms: u64,
    age_ms: u64,
    stale: bool,
    missing: Vec<Missing>,
    placement_error: Option<String>,
}

#[derive(Serialize)]
struct WithMeta<T> {
    meta: Meta,
    #[serde(flatten)]
    body: T,
}

pub(super) fn is_old_build(error: &ServerError) -> bool {
    error.grpc_code() == Code::Unimplemented
}

fn reason(error: &ServerError) -> String {
    match error {
        ServerError::NotPlacementLeader { .. } => "placement has no leader".to_owned(),
        _ if is_old_build(error) => OLD_BUILD.to_owned(),
        _ => error.to_string(),
    }
}

impl Meta {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self { time_ms: cluster.wall_ms(), ..Self::default() }
    }

    /// Records the age of a reading, and returns its newest value.
    pub(super) fn aged<'r, V>(&mut self, reading: &'r Reading<V>) -> Option<&'r V> {
        self.age_ms = self.age_ms.max(reading.age.as_millis() as u64);
        self.stale |= reading.last.is_some() && reading.error.is_some();
        reading.last.as_deref()
    }

    /// As [`Self::aged`], and names the node if it did not respond.
    pub(super) fn of_node<'r, V>(
        &mut self,
        target: &Target,
        reading: &'r Reading<V>,
    ) -> Option<&'r V> {
        if let Some(error) = &reading.error {
            self.node_failed(target, error);
        }
        self.aged(reading)
    }

    /// As [`Self::aged`], and says why the placement leader did not respond.
    pub(super) fn of_placement<'r, V>(&mut self, reading: &'r Reading<V>) -> Option<&'r V> {
        if let Some(error) = &reading.error {
            self.placement_failed(error);
        }
        self.aged(reading)
    }

    pub(super) fn placement_failed(&mut self, error: &ServerError) {
        self.placement_error = Some(reason(error));
    }

    pub(super) fn node_failed(&mut self, target: &Target, error: &ServerError) {
        self.add_missing(target, reason(error), is_old_build(error));
    }

    pub(super) fn add_missing(&mut self, target: &Target, reason: String, old_build: bool) {
        let store = Id(target.store);
        if self.missing.iter().all(|it| it.store != store) {
            self.missing.push(Missing {
                store,
                address: target.address.clone(),
                reason,
                old_build,
            });
        }
    }

    /// The response, with the fields of `body` beside `meta`.
    pub(super) fn with(self, body: impl Serialize) -> Answer {
        Ok(Json(WithMeta { meta: self, body }).into_response())
    }
}

/// The error for a reading without which there is no response.
pub(super) fn unavailable<V>(reading: &Reading<V>) -> ApiError {
    let why = reading.error.as_ref().map(reason).unwrap_or_default();
    let hint = "try again; `cribwork status` says what is wrong";
    ApiError::unavailable(format!("the cluster has not responded: {why}"), hint)
}

/// A shape of the command line, followed by fields that only the API has.
#[derive(Serialize)]
pub(super) struct Extended<T> {
    #[serde(flatten)]
    pub(super) shared: T,
    #[serde(flatten)]
    pub(super) more: Value,
}

/// A key or value as the command line's tables show it.
pub(super) fn shown(bytes: &[u8]) -> String {
    escaped(&plain(bytes)).into_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn meta_has_the_oldest_age_and_names_an_old_node_once() {
        let reading =
            |ms, error| Reading { last: Some(Arc::new(1)), age: Duration::from_millis(ms), error };
        let old = reading(900, Some(ServerError::from(tonic::Status::unimplemented(""))));
        let (mut meta, target) = (Meta::default(), Target { store: 2, address: "b:1".into() });
        meta.of_node(&target, &old);
        meta.of_node(&target, &old);
        meta.of_placement(&reading(5, None));
        assert_eq!((meta.age_ms, meta.stale, meta.placement_error), (900, true, None));
        let why = "it runs an older build";
        let missing = json!([{"store": "2", "address": "b:1", "reason": why, "old_build": true}]);
        assert_eq!(json!(meta.missing), missing);
    }

    #[test]
    fn control_characters_and_binary_bytes_are_escaped() {
        assert_eq!(shown("é\n\u{202e}".as_bytes()), r"é\n\u{202e}");
        assert_eq!(shown(b"a\xff\x1b"), r"a\xff\x1b");
    }
}
