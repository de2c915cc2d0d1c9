//! The trait that all responses implement, and where each response type carries an error.

use cribwork_proto::{errorpb, kvrpcpb};
use cribwork_rpc::dialect::Dialect;
use cribwork_types::mutant;
use tonic::Status;

use crate::request::failure::{self, Failure};
use crate::request::kind::Kind;

/// The field in which a response carries an error that is not a region error.
pub(crate) enum ErrorField<'a> {
    /// An error string.
    Text(&'a mut String),
    /// One key error.
    Key(&'a mut Option<Box<kvrpcpb::KeyError>>),
    /// A list of key errors.
    Keys(&'a mut Vec<kvrpcpb::KeyError>),
    /// No error field: the error goes into a `KvPair`.
    Pairs(&'a mut Vec<kvrpcpb::KvPair>),
}

/// The response to a KV request.
pub(crate) trait KvResponse: prost::Message + Default + Send + 'static {
    /// The region error field.
    fn region_error(&mut self) -> &mut Option<Box<errorpb::Error>>;
    /// The field for all other errors.
    fn error_field(&mut self) -> ErrorField<'_>;
    /// Approximate bytes of the values in it. Responses are batched up to a size.
    fn weight(&self) -> usize {
        0
    }

    /// The rows, if the response is a list of rows. They are field 2 of the message.
    fn rows(&mut self) -> Option<&mut Vec<kvrpcpb::KvPair>> {
        None
    }

    /// The locks that the response lists outside its errors.
    fn locks(&mut self) -> &mut [kvrpcpb::LockInfo] {
        &mut []
    }

    /// Builds a response that carries `failure` in its own error fields.
    fn of(failure: Failure) -> Self {
        let mut response = Self::default();
        if let Failure::Region(error) = failure {
            *response.region_error() = Some(error);
            return response;
        }
        match response.error_field() {
            ErrorField::Text(text) => *text = failure.into_text(),
            ErrorField::Key(field) => *field = Some(Box::new(failure.into_key_error())),
            ErrorField::Keys(errors) => errors.push(failure.into_key_error()),
            ErrorField::Pairs(pairs) => {
                let error = Some(Box::new(failure.into_key_error()));
                pairs.push(kvrpcpb::KvPair { error, ..Default::default() });
            }
        }
        response
    }
}

/// True for RPCs whose error field client-go or client-java never reads. These clients would mistake a refusal in that
/// field for an empty result, a rollback or a success.
fn ignores_error_field(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::RawBatchGet
            | Kind::RawScan
            | Kind::RawBatchScan
            | Kind::RawChecksum
            | Kind::CheckSecondaryLocks
            | Kind::SplitRegion
    )
}

/// `failure` as `cribwork-client` has to see it. It takes any other key error of a commit for a rollback, but a store
/// that cannot read does not know whether an earlier attempt has committed.
fn for_own_client(kind: Kind, failure: Failure) -> Failure {
    match failure {
        Failure::Internal(why) if matches!(kind, Kind::Commit) => Failure::Undetermined(why),
        failure => failure,
    }
}

/// Encodes a failure so that the client notices it and interprets it correctly.
///
/// # Errors
/// A gRPC status if the RPC itself has to fail. That is how TiKV's clients learn that the outcome of a transactional
/// command is unknown: they treat a key error as a definite failure, and a region error as "no effect". A raw command
/// reports an unknown outcome in its error string instead, because clients retry a failed RPC, and a retried
/// compare-and-swap would fail against its own write.
pub(crate) fn failed<A: KvResponse>(
    kind: Kind,
    dialect: Dialect,
    failure: Failure,
) -> Result<A, Status> {
    let is_transactional =
        matches!(A::default().error_field(), ErrorField::Key(_) | ErrorField::Keys(_));
    let is_tikv = dialect.is_tikv();
    let failure = if is_tikv { failure } else { for_own_client(kind, failure) };
    match failure {
        Failure::Region(_) => Ok(A::of(failure)),
        Failure::Undetermined(_) if is_transactional => Err(Status::unknown(failure.into_text())),
        // The client sees what it would have seen if its own connection to the leader had failed.
        Failure::RelayFailed(_) => Err(Status::unavailable(failure.into_text())),
        // An earlier attempt may have committed, and a key error would make the client forget that.
        Failure::Internal(why) if is_tikv && matches!(kind, Kind::Commit | Kind::Prewrite) => {
            Err(Status::internal(why))
        }
        _ if is_tikv && ignores_error_field(kind) => Ok(A::of(failure::permanent(failure))),
        _ => {
            let mut response = A::of(failure.clone());
            // client-java reads the errors of snapshot reads from the rows only. TiKV sets both too.
            if is_tikv && let Some(rows) = response.rows() {
                let error = Some(Box::new(failure.into_key_error()));
                rows.push(kvrpcpb::KvPair { error, ..Default::default() });
            }
            Ok(response)
        }
    }
}

/// As [`failed`], for a batch stream, where a command has no gRPC status of its own. `None` stands for a response
/// without a command, which every version of client-go treats as a failed RPC. `cribwork-client` would treat that as a
/// refusal, so it gets a key error that begins with [`failure::UNDETERMINED`].
pub(crate) fn failed_in_batch<A: KvResponse>(
    kind: Kind,
    dialect: Dialect,
    failure: Failure,
) -> Option<A> {
    let is_unknown = matches!(failure, Failure::Undetermined(_));
    match dialect == Dialect::Cribwork || (is_unknown && mutant!("undetermined-as-abort")) {
        true => Some(A::of(for_own_client(kind, failure))),
        false => failed(kind, dialect, failure).ok(),
    }
}

/// Upper bound on the bytes that a pair takes on the wire in addition to its key and value.
pub(crate) const PAIR_BYTES: usize = 32;
/// Further bytes that a pair takes in memory: its slot in a vector, and two allocations.
const PAIR_MEMORY_BYTES: usize = 96;

/// Bytes of memory that a response with this weight and number of rows takes.
pub(crate) fn memory(weight: usize, rows: usize) -> usize {
    weight + rows * PAIR_MEMORY_BYTES
}

/// Upper bound on the encoded size of `pairs`.
pub(crate) fn pairs_bytes(pairs: &[kvrpcpb::KvPair]) -> usize {
    let bytes = |pair: &kvrpcpb::KvPair| {
        let error = pair.error.as_ref().map_or(0, prost::Message::encoded_len);
        pair.key.len() + pair.value.len() + error + PAIR_BYTES
    };
    pairs.iter().map(bytes).sum()
}

macro_rules! responses {
    ($($error_field:ident($field:ident): $($name:ident $([$rows:ident])? $({$locks:ident})? $(= $weight:expr)?),* ;)*) => {$($(
        impl KvResponse for kvrpcpb::$name {
            fn region_error(&mut self) -> &mut Option<Box<errorpb::Error>> {
                &mut self.region_error
            }

            fn error_field(&mut self) -> ErrorField<'_> {
                ErrorField::$error_field(&mut self.$field)
            }

            $(fn rows(&mut self) -> Option<&mut Vec<kvrpcpb::KvPair>> {
                Some(&mut self.$rows)
            }

            fn weight(&self) -> usize {
                pairs_bytes(&self.$rows)
            })?

            $(fn locks(&mut self) -> &mut [kvrpcpb::LockInfo] {
                self.$locks.as_mut_slice()
            })?

            $(fn weight(&self) -> usize {
                let weigh: fn(&Self) -> usize = $weight;
                weigh(self)
            })?
        }
    )*)*};
}

responses! {
    Text(error):
        RawGetResponse = |response| response.value.len(),
        RawPutResponse,
        RawBatchPutResponse,
        RawDeleteResponse,
        RawBatchDeleteResponse,
        RawDeleteRangeResponse,
        RawGetKeyTtlResponse,
        RawCasResponse = |response| response.previous_value.len(),
        RawChecksumResponse,
        RawCoprocessorResponse,
        DeleteRangeResponse,
        UnsafeDestroyRangeResponse;
    Key(error):
        GetResponse = |response| response.value.len(),
        BatchGetResponse[pairs],
        ScanResponse[pairs],
        CommitResponse,
        CleanupResponse,
        BatchRollbackResponse,
        CheckTxnStatusResponse{lock_info},
        TxnHeartBeatResponse,
        CheckSecondaryLocksResponse{locks},
        ScanLockResponse{locks} = |response| response.locks.iter().map(|lock| 2 * lock.key.len() + 64).sum(),
        ResolveLockResponse,
        BufferBatchGetResponse,
        GcResponse;
    Keys(errors):
        PrewriteResponse = |response| response.one_shot.as_ref().map_or(0, prost::Message::encoded_len),
        // The whole message: which list holds the values depends on the wake-up mode.
        PessimisticLockResponse = prost::Message::encoded_len,
        PessimisticRollbackResponse,
        FlushResponse,
        SplitRegionResponse;
    Pairs(pairs):
        RawBatchGetResponse[pairs];
    Pairs(kvs):
        RawScanResponse[kvs],
        RawBatchScanResponse[kvs];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_field_takes_an_error_and_a_region_error_stands_alone() {
        let refused = || Failure::Refused("no".into());
        assert_eq!(kvrpcpb::RawPutResponse::of(refused()).error, "no");
        assert_eq!(kvrpcpb::GetResponse::of(refused()).error.unwrap().abort, "refused: no");
        assert_eq!(kvrpcpb::PrewriteResponse::of(refused()).errors[0].abort, "refused: no");
        let pairs = kvrpcpb::RawScanResponse::of(refused()).kvs;
        assert_eq!(pairs[0].error.as_ref().unwrap().abort, "refused: no");
        let region = kvrpcpb::GetResponse::of(failure::busy("full", 1));
        assert!(region.region_error.is_some() && region.error.is_none());
    }

    #[test]
    fn a_lock_response_weighs_as_much_as_its_values() {
        let value = bytes::Bytes::from(vec![0; 1000]);
        let result =
            kvrpcpb::PessimisticLockKeyResult { value: value.clone(), ..Default::default() };
        let (values, results) = (vec![value; 5], vec![result; 5]);
        for response in [
            kvrpcpb::PessimisticLockResponse { values, ..Default::default() },
            kvrpcpb::PessimisticLockResponse { results, ..Default::default() },
        ] {
            assert!((5000..5100).contains(&response.weight()), "{}", response.weight());
        }
    }

    fn lost() -> Failure {
        Failure::Undetermined("lost".into())
    }

    #[test]
    fn an_unknown_outcome_fails_a_transactional_call_as_an_rpc() {
        for dialect in [Dialect::Cribwork, Dialect::Tikv] {
            let status =
                failed::<kvrpcpb::CommitResponse>(Kind::Commit, dialect, lost()).unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unknown);
            assert!(status.message().starts_with(failure::UNDETERMINED));
            let swap: kvrpcpb::RawCasResponse =
                failed(Kind::RawCompareAndSwap, dialect, lost()).unwrap();
            assert!(swap.error.starts_with(failure::UNDETERMINED), "not repeated blindly");
        }
    }

    #[test]
    fn in_a_batch_only_our_own_client_gets_a_key_error_for_an_unknown_outcome() {
        let commit = |dialect, failure| {
            failed_in_batch::<kvrpcpb::CommitResponse>(Kind::Commit, dialect, failure)
        };
        assert_eq!(
            commit(Dialect::Tikv, lost()),
            None,
            "client-go was told that an undetermined commit failed"
        );
        assert_eq!(commit(Dialect::Tikv, Failure::Internal("a read failed".into())), None);
        let ours = commit(Dialect::Cribwork, lost()).unwrap();
        assert_eq!((ours.region_error, &*ours.error.unwrap().abort), (None, "undetermined: lost"));
    }

    #[test]
    fn a_refusal_uses_the_field_that_tikv_clients_check() {
        fn noticed<A: KvResponse>(kind: Kind) {
            let mut response: A =
                failed(kind, Dialect::Tikv, Failure::Refused("no".into())).unwrap();
            let error = response.region_error().take().unwrap();
            assert!(
                error.raft_entry_too_large.is_some() && error.message == "refused: no",
                "{kind:?}"
            );
            assert_eq!(response.encoded_len(), 0, "{kind:?} has no phantom row");
        }
        noticed::<kvrpcpb::RawScanResponse>(Kind::RawScan);
        noticed::<kvrpcpb::RawBatchScanResponse>(Kind::RawBatchScan);
        noticed::<kvrpcpb::RawBatchGetResponse>(Kind::RawBatchGet);
        noticed::<kvrpcpb::RawChecksumResponse>(Kind::RawChecksum);
        noticed::<kvrpcpb::CheckSecondaryLocksResponse>(Kind::CheckSecondaryLocks);
        noticed::<kvrpcpb::SplitRegionResponse>(Kind::SplitRegion);

        let scan: kvrpcpb::ScanResponse =
            failed(Kind::Scan, Dialect::Tikv, Failure::Refused("no".into())).unwrap();
        assert_eq!(scan.error.as_ref().unwrap().abort, "refused: no");
        assert_eq!(scan.pairs.iter().map(|pair| &pair.error).collect::<Vec<_>>(), [&scan.error]);
    }

    #[test]
    fn a_commit_on_a_store_that_cannot_read_is_not_a_rollback() {
        type Response = kvrpcpb::CommitResponse;
        let broken = || Failure::Internal("a read failed".into());
        let batched: Response = failed_in_batch(Kind::Commit, Dialect::Cribwork, broken()).unwrap();
        assert_eq!(batched.error.unwrap().abort, "undetermined: a read failed");
        let unary = failed::<Response>(Kind::Commit, Dialect::Cribwork, broken()).unwrap_err();
        assert_eq!(unary.code(), tonic::Code::Unknown);
    }
}
