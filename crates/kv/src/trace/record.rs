//! The description of a finished request.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::KeyError;
use cribwork_types::{RangeId, StoreId, Timestamp};

use super::stage::StageTimes;
use crate::metrics::region_error_name;
use crate::request::call::Call;
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::request::response::{ErrorField, KvResponse};
use crate::request::trace_parent::TraceParent;

/// A finished request. It holds no key, no value and no error text, so it may be shown to any operator.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RequestTrace {
    /// The RPC, as the metrics label it.
    pub call: &'static str,
    /// The user; `None` for a node, and while `auth` is off.
    pub user: Option<String>,
    /// The namespace of an etcd call.
    #[doc(hidden)]
    pub namespace: Option<String>,
    /// The store that served it.
    pub store: StoreId,
    /// The range that it addressed.
    pub range: RangeId,
    /// The start timestamp of its transaction, or the timestamp of its snapshot.
    pub start_ts: Option<Timestamp>,
    /// [`Self::OK`], or the name of the error.
    pub outcome: &'static str,
    /// When it ended, in Unix milliseconds.
    pub ended_unix_ms: u64,
    /// How long it took.
    pub took: Duration,
    /// The parts of `took`.
    pub stages: StageTimes,
    /// True if it took at least `slow_request`.
    pub is_slow: bool,
    /// The client's span.
    pub parent: Option<TraceParent>,
}

impl RequestTrace {
    /// The outcome of a request that succeeded.
    pub const OK: &'static str = "ok";
}

/// The call, its stages that took noticeable time, and the outcome.
impl fmt::Display for RequestTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stages: Vec<_> = self
            .stages
            .iter()
            .filter(|(_, time)| *time >= Duration::from_micros(100))
            .map(|(stage, time)| format!("{} {:.1} ms", stage.name(), millis(time)))
            .collect();
        let (call, took) = (self.call, millis(self.took));
        write!(f, "{call} took {took:.1} ms ({}): {}", stages.join(", "), self.outcome)
    }
}

/// Milliseconds, with at most three decimals.
pub(super) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

/// What is kept of a request, because running it consumes it.
pub(crate) struct Begun {
    pub(super) kind: Kind,
    pub(super) key: Bytes,
    pub(crate) range: RangeId,
    pub(crate) start_ts: Option<Timestamp>,
    pub(crate) parent: Option<Arc<TraceParent>>,
}

impl Begun {
    pub(crate) fn of<C: Call>(request: &C, origin: &Origin) -> Self {
        Self {
            kind: C::KIND,
            key: request.first_key().cloned().unwrap_or_default(),
            range: cribwork_proto::bounds::range_id(
                request.context().map_or(0, |context| context.region_id),
            ),
            start_ts: request.txn_ts(),
            parent: origin.parent.clone(),
        }
    }
}

/// The result of any request.
pub(crate) trait Outcome {
    /// The value for [`RequestTrace::outcome`].
    fn outcome_name(&mut self) -> &'static str;
}

impl<A: KvResponse> Outcome for Result<A, Failure> {
    fn outcome_name(&mut self) -> &'static str {
        match self {
            Ok(response) => error_in(response).unwrap_or(RequestTrace::OK),
            Err(Failure::Region(error)) => region_error_name(error),
            Err(Failure::Key(error)) => key_error_name(error),
            Err(Failure::Refused(_)) => "refused",
            Err(Failure::Internal(_)) => "internal",
            Err(Failure::Undetermined(_) | Failure::RelayFailed(_)) => "undetermined",
        }
    }
}

/// Prewrites, scans and relayed writes carry errors inside their responses.
fn error_in(response: &mut impl KvResponse) -> Option<&'static str> {
    if let Some(error) = response.region_error() {
        return Some(region_error_name(error));
    }
    let own = match response.error_field() {
        ErrorField::Text(text) => (!text.is_empty()).then_some("other"),
        ErrorField::Key(error) => error.as_deref().map(key_error_name),
        ErrorField::Keys(errors) => errors.first().map(key_error_name),
        ErrorField::Pairs(_) => None,
    };
    own.or_else(|| response.rows()?.iter().find_map(|row| row.error.as_deref()).map(key_error_name))
}

fn key_error_name(error: &KeyError) -> &'static str {
    match error {
        KeyError { deadlock: Some(_), .. } => "deadlock",
        KeyError { locked: Some(_), .. } => "locked",
        KeyError { conflict: Some(_), .. } => "write_conflict",
        _ => "key_error",
    }
}
