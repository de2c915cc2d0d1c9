//! Why a request failed, independent of how its response type encodes that.

use cribwork_auth::Denied;
use cribwork_engine::has_missed_cache;
use cribwork_multiraft::RaftError;
use cribwork_mvcc::MvccError;
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::{errorpb, kvrpcpb, metapb};
use cribwork_rpc::ServerError;
use cribwork_types::limits::{ANSWER_TOO_LARGE, MESSAGE_BYTES_MAX, REFUSED};
use cribwork_types::redact::Shown;
use cribwork_types::{
    CodedError, RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, StoreId, Timestamp, key,
};

use crate::request::key_error::key_error;

/// The prefix of an error text if the write may or may not take effect.
pub const UNDETERMINED: &str = "undetermined: ";

/// Milliseconds that a client should back off after an internal queue was full.
const QUEUE_BACKOFF_MS: u64 = 20;

/// Why a request failed.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// A region error: the request had no effect, and may be retried.
    Region(Box<errorpb::Error>),
    /// A key error, such as a lock or a write conflict.
    Key(Box<kvrpcpb::KeyError>),
    /// The request is invalid or unsupported; the text says why.
    Refused(String),
    /// The store failed.
    Internal(String),
    /// The write may or may not take effect.
    Undetermined(String),
    /// The write was relayed to the leader, and no response came back. It may or may not take effect.
    RelayFailed(String),
}

impl Failure {
    /// The failure as text, for responses whose error field is a string.
    pub(crate) fn into_text(self) -> String {
        match self {
            Failure::Region(error) => error.message,
            Failure::Key(error) => match error.abort.is_empty() {
                true => format!("{error:?}"),
                false => error.abort,
            },
            Failure::Refused(text) | Failure::Internal(text) => text,
            Failure::Undetermined(text) | Failure::RelayFailed(text) => {
                format!("{UNDETERMINED}{text}")
            }
        }
    }

    /// The failure as a key error, for responses that have such a field.
    pub(crate) fn into_key_error(self) -> kvrpcpb::KeyError {
        match self {
            Failure::Key(error) => *error,
            Failure::Refused(text) => {
                kvrpcpb::KeyError { abort: format!("{REFUSED}{text}"), ..Default::default() }
            }
            other => kvrpcpb::KeyError { abort: other.into_text(), ..Default::default() },
        }
    }

    /// Rewrites the ranges in a region error for a client that sent its request by `view`. Transactional clients decode
    /// their bounds.
    pub(crate) fn show(&mut self, mut view: BoundsView) {
        let Failure::Region(error) = self else { return };
        if let Some(errorpb::EpochNotMatch { current_regions }) = &mut error.epoch_not_match {
            let is_raw_only =
                current_regions.first().is_some_and(|it| key::is_raw_bound(&it.start_key));
            if view == BoundsView::Covering && is_raw_only {
                view = BoundsView::Raw;
            }
            *current_regions = current_regions.drain(..).filter_map(|it| view.show(it)).collect();
            // A transactional client would cache this end as "no bound".
            let lowest = key::encode(&[]);
            current_regions.retain(|it| view != BoundsView::Covering || it.end_key != lowest);
        }
        if let Some(outside) = &mut error.key_not_in_region
            && view == BoundsView::Covering
        {
            outside.start_key = key::ceiling(&outside.start_key);
            outside.end_key = key::ceiling(&outside.end_key);
        }
    }

    /// True for `key_not_in_region`.
    pub(crate) fn is_outside_range(&self) -> bool {
        matches!(self, Failure::Region(error) if error.key_not_in_region.is_some())
    }

    /// Converts the error of a proposal. Unlike for a read, a shutdown of the replica leaves the outcome undetermined.
    pub(crate) fn of_proposal(error: RaftError) -> Self {
        match error {
            RaftError::Shutdown => Failure::Undetermined(error.to_string()),
            error => error.into(),
        }
    }
}

/// The response would exceed `limit` bytes. It is refused and not truncated, because clients treat a short response as
/// complete.
pub(crate) fn response_too_large(limit: usize, setting: Option<&str>) -> Failure {
    let or_raise = setting.map(|name| format!(", or raise {name}")).unwrap_or_default();
    Failure::Refused(format!("{ANSWER_TOO_LARGE}{limit} bytes: ask for fewer keys{or_raise}"))
}

/// Encodes a failure that is not retryable as a region error. `raft_entry_too_large` is the only region error that all
/// of TiKV's clients return to their caller at once, with its message.
pub(crate) fn permanent(failure: Failure) -> Failure {
    let message = match failure {
        Failure::Refused(text) => format!("{REFUSED}{text}"),
        other => other.into_text(),
    };
    region(message, |error| error.raft_entry_too_large = Some(Default::default()))
}

fn region(message: String, fill: impl FnOnce(&mut errorpb::Error)) -> Failure {
    let mut error = errorpb::Error { message, ..Default::default() };
    fill(&mut error);
    Failure::Region(Box::new(error))
}

/// A limit was reached: `server_is_busy`.
pub(crate) fn busy(reason: impl Into<String>, backoff_ms: u64) -> Failure {
    let reason = reason.into();
    region(reason.clone(), |error| {
        let busy = errorpb::ServerIsBusy { reason, backoff_ms, ..Default::default() };
        error.server_is_busy = Some(busy);
    })
}

/// This store has no replica of the range, or the request names no range.
pub(crate) fn region_not_found(range: RangeId, message: String) -> Failure {
    region(message, |error| {
        let region_id = range.get();
        error.region_not_found = Some(errorpb::RegionNotFound { region_id });
    })
}

/// The request is for another store.
pub(crate) fn store_not_match(requested: u64, actual: u64) -> Failure {
    region(format!("this is store {actual}, the request is for store {requested}"), |error| {
        error.store_not_match =
            Some(errorpb::StoreNotMatch { request_store_id: requested, actual_store_id: actual });
    })
}

/// The request is for another replica of the range, an earlier or later one on this store.
pub(crate) fn mismatch_peer_id(requested: u64, actual: u64) -> Failure {
    region(format!("this is replica {actual}, the request is for {requested}"), |error| {
        error.mismatch_peer_id =
            Some(errorpb::MismatchPeerId { request_peer_id: requested, store_peer_id: actual });
    })
}

/// Another replica is the leader, or no leader is known.
pub(crate) fn not_leader(range: RangeId, leader: Option<ReplicaDescriptor>) -> Failure {
    let message = match leader {
        Some(leader) => format!("range {range} is led by store {}", leader.store),
        None => format!("range {range} has no known leader"),
    };
    region(message, |error| {
        error.not_leader =
            Some(errorpb::NotLeader { region_id: range.get(), leader: leader.map(Into::into) });
    })
}

/// A follower read failed: ReadIndex got no result, or the replica has not applied that index.
pub(crate) fn read_index_not_ready(range: RangeId, reason: String) -> Failure {
    region(reason.clone(), |error| {
        let region_id = range.get();
        error.read_index_not_ready = Some(errorpb::ReadIndexNotReady { reason, region_id });
    })
}

/// A stale read is above the follower's closed timestamp.
pub(crate) fn data_is_not_ready(range: RangeId, replica: ReplicaId, safe_ts: Timestamp) -> Failure {
    region(format!("the closed timestamp of range {range} on this store is {safe_ts}"), |error| {
        error.data_is_not_ready = Some(errorpb::DataIsNotReady {
            region_id: range.get(),
            peer_id: replica.get(),
            safe_ts: safe_ts.get(),
        });
    })
}

/// Too few of the range's stores have disk space for new data.
fn disk_full(reason: String, stores: &[StoreId]) -> Failure {
    region(reason.clone(), |error| {
        let store_id = stores.iter().map(|store| store.get()).collect();
        error.disk_full = Some(errorpb::DiskFull { store_id, reason });
    })
}

/// The request was made for another term.
pub(crate) fn stale_command(requested: u64, actual: u64) -> Failure {
    region(format!("the term is {actual}, the request is for {requested}"), |error| {
        error.stale_command = Some(errorpb::StaleCommand {});
    })
}

/// The range was split or merged. `current` lists the ranges that now cover it, itself first.
pub(crate) fn epoch_not_match<'d>(
    range: RangeId,
    current: impl Iterator<Item = &'d RangeDescriptor>,
) -> Failure {
    region(format!("range {range} has changed since its bounds were looked up"), |error| {
        let current_regions = current.map(Into::into).collect();
        error.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
    })
}

/// The range cannot serve for a moment. This is not `server_is_busy`, because TiKV's clients ignore its `backoff_ms`, and
/// wait a second or more.
pub(crate) fn back_off(range: RangeId, message: String) -> Failure {
    region(message, |error| {
        let region_id = range.get();
        error.proposal_in_merging_mode = Some(errorpb::ProposalInMergingMode { region_id });
    })
}

/// Makes a client drop its route and look it up again. Clients that can do so cache `instead` in its place.
pub(crate) fn look_up_again(message: String, instead: Option<metapb::Region>) -> Failure {
    region(message, |error| {
        let current_regions = instead.into_iter().collect();
        error.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
    })
}

/// A key lies outside the range although the epochs match.
pub(crate) fn key_not_in_region(key: &[u8], range: &RangeDescriptor) -> Failure {
    let message = format!("key {} is not in range {} {}", Shown(key), range.id, range.span);
    region(message, |error| {
        error.key_not_in_region = Some(errorpb::KeyNotInRegion {
            key: bytes::Bytes::copy_from_slice(key),
            region_id: range.id.get(),
            start_key: range.span.start.clone(),
            end_key: range.span.end.clone(),
        });
    })
}

impl From<RaftError> for Failure {
    fn from(error: RaftError) -> Self {
        let message = error.to_string();
        match error {
            RaftError::NotLeader { range, leader } => not_leader(range, leader),
            RaftError::EpochChanged { range, current, .. } => {
                epoch_not_match(range, current.iter())
            }
            RaftError::RangeNotFound { range, .. } => region_not_found(range, message),
            RaftError::Merging { range, .. } => back_off(range, message),
            RaftError::Busy { .. } | RaftError::NotAgreed { .. } => busy(message, QUEUE_BACKOFF_MS),
            RaftError::TooLarge { range, size_bytes, .. } => region(message, |error| {
                error.raft_entry_too_large = Some(errorpb::RaftEntryTooLarge {
                    region_id: range.get(),
                    entry_size: size_bytes as u64,
                });
            }),
            RaftError::Behind { range, .. } => read_index_not_ready(range, message),
            RaftError::DiskFull { stores, .. } => disk_full(message, &stores),
            RaftError::Undetermined { .. } => Failure::Undetermined(message),
            // The Raft instance is being rebuilt. A retry finds a leader, on this store or another.
            RaftError::Fatal { range, .. } => not_leader(range, None),
            RaftError::Shutdown => region(message, |error| {
                error.not_leader = Some(errorpb::NotLeader::default());
            }),
            RaftError::Refused { .. }
            | RaftError::TransferFailed { .. }
            | RaftError::ChangeFailed { .. } => Failure::Refused(message),
            RaftError::Engine(_) | RaftError::Codec(_) => Failure::Internal(message),
        }
    }
}

impl From<MvccError> for Failure {
    fn from(error: MvccError) -> Self {
        match error {
            MvccError::Key(error) => Failure::Key(Box::new(key_error(*error))),
            MvccError::TooLarge { .. } => response_too_large(MESSAGE_BYTES_MAX, None),
            error => {
                if !has_missed_cache() {
                    tracing::error!(%error, code = error.code(), "cannot evaluate a command");
                }
                Failure::Internal(format!("{}: {error}", error.code()))
            }
        }
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Failure::Refused(denied.to_string())
    }
}

impl From<ServerError> for Failure {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::Raft(error) => error.into(),
            ServerError::Mvcc(error) => error.into(),
            error if error.is_retryable() => busy(error.to_string(), QUEUE_BACKOFF_MS),
            error => Failure::Refused(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_never_a_region_error() {
        let range = RangeId(7);
        let errors = [
            Failure::from(RaftError::Undetermined { range, why: "lost" }),
            Failure::of_proposal(RaftError::Shutdown),
        ];
        for failure in errors {
            assert!(matches!(&failure, Failure::Undetermined(_)), "{failure:?}");
            assert!(failure.clone().into_text().starts_with(UNDETERMINED));
            assert!(failure.into_key_error().abort.starts_with(UNDETERMINED));
        }
        assert!(matches!(Failure::from(RaftError::Shutdown), Failure::Region(_)));
    }

    #[test]
    fn an_error_lists_no_region_whose_end_decodes_as_no_bound() {
        let range = |id, start: Vec<u8>, end: Vec<u8>| RangeDescriptor {
            id: RangeId(id),
            span: cribwork_types::KeyRange::new(start, end),
            ..RangeDescriptor::default()
        };
        let (raw, guard) = (vec![0; 12], key::encode(b""));
        let ranges =
            [range(1, vec![], raw.clone()), range(2, raw, guard.clone()), range(3, guard, vec![])];
        let mut failure = epoch_not_match(RangeId(1), ranges.iter());
        failure.show(BoundsView::Covering);
        let Failure::Region(error) = failure else { panic!("{failure:?}") };
        assert_eq!(error.epoch_not_match.unwrap().current_regions, [(&ranges[2]).into()]);
    }

    #[test]
    fn a_failed_read_is_logged_unless_it_only_missed_the_cache() {
        let lines = std::sync::Arc::new(parking_lot::Mutex::new(0));
        let counted = lines.clone();
        let logs = tracing_subscriber::fmt().with_writer(move || {
            *counted.lock() += 1;
            std::io::sink()
        });
        let read = || {
            let why = format!("{:?}", cribwork_engine::check_disk_read());
            Failure::from(MvccError::View(cribwork_mvcc::ViewError(why)))
        };
        tracing::subscriber::with_default(logs.finish(), || {
            assert!(cribwork_engine::cache_only(read).is_none());
            assert_eq!(*lines.lock(), 0);
            read();
            assert_eq!(*lines.lock(), 1);
        });
    }
}
