//! Reads the pairs and leases of a running etcd, through any of its members.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::auth_client::AuthClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::{
    AuthUserListRequest, AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest,
    RangeRequest, RangeResponse,
};
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_tls::TlsError;
use cribwork_types::{Runtime, RuntimeExt};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::SourceOptions;
use super::dial::{self, Member};
use crate::{Cause, TransferError};

/// The code of a revision that the source no longer has.
pub const COMPACTED_CODE: &str = "CW-IMPORT-COMPACTED";
pub(super) const SOURCE_CODE: &str = "CW-IMPORT-SOURCE";
const PASSWORD_VARIABLE: &str = "CRIBWORK_FROM_PASSWORD";

const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// etcd limits a page only by its number of pairs. The limit follows the sizes in the page before, and aims at this.
const PAGE_BYTES: usize = 4 << 20;
/// A page of this many pairs of 1.5 MiB fits into a response.
const FIRST_PAGE_PAIRS: usize = 16;
/// This bounds the source's memory for a page whose values are larger than expected.
const PAGE_PAIRS_MAX: usize = 1024;
/// A page that was too large or too slow is read again with this many times fewer pairs.
const SHRINK_FACTOR: usize = 8;
/// Attempts at one request, for each member.
const ATTEMPTS_MAX: usize = 4;
const PAUSE: Duration = Duration::from_millis(500);

/// A running etcd. Every request is a read, and is tried at other members after a failure.
pub struct Source {
    runtime: Arc<dyn Runtime>,
    timeout: Duration,
    members: Vec<Member>,
    current: Cell<usize>,
    user: Option<AuthenticateRequest>,
    token: RefCell<Option<MetadataValue<Ascii>>>,
    /// From the first response.
    cluster_id: Cell<Option<u64>>,
    page_pairs: Cell<usize>,
}

/// The state of the source at one revision.
#[derive(Clone, Copy)]
pub struct Head {
    pub cluster_id: u64,
    /// The current revision, also if the keys were counted at an older one.
    pub revision: i64,
    pub keys: u64,
}

impl Source {
    /// Checks the options and reads their files, but does not connect.
    pub fn new(
        runtime: &Arc<dyn Runtime>,
        timeout: Duration,
        flags: &SourceOptions,
    ) -> Result<Self, TransferError> {
        Ok(Self {
            runtime: runtime.clone(),
            timeout,
            members: dial::members(runtime, flags)?,
            current: Cell::new(0),
            user: flags.from_user.as_deref().map(credentials).transpose()?,
            token: RefCell::new(None),
            cluster_id: Cell::new(None),
            page_pairs: Cell::new(FIRST_PAGE_PAIRS),
        })
    }

    /// Counts the keys at `revision`, or at the current one if that is 0.
    pub async fn head(&self, revision: i64) -> Result<Head, TransferError> {
        let request = RangeRequest { count_only: true, ..keys_from(first_key(), revision) };
        let RangeResponse { header, count, .. } = self.range(|| request.clone()).await?;
        let header = header.unwrap_or_default();
        Ok(Head { cluster_id: header.cluster_id, revision: header.revision, keys: count as u64 })
    }

    /// The pairs at `revision` that follow the key `after`, or the first ones. Also returns true if there are more.
    pub(super) async fn page(
        &self,
        revision: i64,
        after: Option<&Bytes>,
    ) -> Result<(Vec<KeyValue>, bool), TransferError> {
        let start = after.map_or(first_key(), |key| [&key[..], &[0]].concat().into());
        let limit = || self.page_pairs.get();
        let request =
            || RangeRequest { limit: limit() as i64, ..keys_from(start.clone(), revision) };
        let RangeResponse { kvs, more, .. } = self.range(request).await?;
        let bytes: usize = kvs.iter().map(|it| it.key.len() + it.value.len()).sum();
        self.page_pairs.set(next_limit(limit(), kvs.len(), bytes));
        Ok((kvs, more))
    }

    /// True if the source needs a login, lists users, or keeps their list from this client.
    pub async fn has_users(&self) -> bool {
        if self.user.is_some() {
            return true;
        }
        let mut client = AuthClient::new(self.members[self.current.get()].channel.clone());
        match self.in_time(client.user_list(AuthUserListRequest {})).await {
            Ok(listed) => !listed.users.is_empty(),
            Err(status) => status.code() == Code::PermissionDenied,
        }
    }

    pub(super) async fn lease_ids(&self) -> Result<Vec<i64>, TransferError> {
        let listed = self.call(
            || LeaseLeasesRequest {},
            |channel, request| async move {
                let mut client =
                    LeaseClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.lease_leases(request).await
            },
        );
        Ok(listed.await?.leases.iter().map(|lease| lease.id).collect())
    }

    /// The time to live with which a lease was granted, in seconds; `None` if it has ended.
    pub(super) async fn granted_ttl(&self, id: i64) -> Result<Option<i64>, TransferError> {
        let found = self.call(
            || LeaseTimeToLiveRequest { id, keys: false },
            |channel, request| async move {
                LeaseClient::new(channel).lease_time_to_live(request).await
            },
        );
        Ok(Some(found.await?.granted_ttl).filter(|ttl| *ttl > 0))
    }

    async fn range(
        &self,
        request: impl Fn() -> RangeRequest,
    ) -> Result<RangeResponse, TransferError> {
        let response = self.call(request, |channel, request| async move {
            KvClient::new(channel)
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
                .range(request)
                .await
        });
        let response: RangeResponse = response.await?;
        let found = response.header.as_ref().map(|header| header.cluster_id);
        if self.cluster_id.get().is_some_and(|known| Some(known) != found) {
            let message = "the URLs of --from belong to different clusters";
            return Err(TransferError::new(
                SOURCE_CODE,
                message,
                "list the members of one etcd only",
            ));
        }
        self.cluster_id.set(found);
        Ok(response)
    }

    async fn call<Q, T, F>(
        &self,
        message: impl Fn() -> Q,
        send: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<T, TransferError>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let (mut attempts, mut rejections) = (0, 0);
        loop {
            let index = self.current.get();
            let Member { address, channel } = &self.members[index];
            let outcome = match self.authorized(channel, message()).await {
                Ok(request) => self.in_time(send(channel.clone(), request)).await,
                Err(status) => Err(status),
            };
            let status = match outcome {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            attempts += 1;
            let remedy = Remedy::of(&status, self.user.is_some());
            rejections = if remedy == Remedy::OtherCertificate { rejections + 1 } else { 0 };
            let members = self.members.len();
            if remedy == Remedy::None || rejections == members || attempts == ATTEMPTS_MAX * members
            {
                return Err(failure(address, &status, remedy == Remedy::OtherMember));
            }
            tracing::info!(%address, %status, "retrying");
            // A token may be valid at one member only.
            self.token.replace(None);
            if remedy == Remedy::Shrink || status.code() == Code::DeadlineExceeded {
                self.page_pairs.set((self.page_pairs.get() / SHRINK_FACTOR).max(1));
            }
            if matches!(remedy, Remedy::OtherMember | Remedy::OtherCertificate) {
                self.current.set((index + 1) % members);
            }
            if remedy == Remedy::OtherMember {
                self.runtime.sleep(PAUSE).await;
            }
        }
    }

    /// A request with the user's token, which it fetches if there is none.
    async fn authorized<Q>(&self, channel: &Channel, message: Q) -> Result<Request<Q>, Status> {
        let mut request = Request::new(message);
        let Some(user) = &self.user else { return Ok(request) };
        let known = self.token.borrow().clone();
        let token = match known {
            Some(token) => token,
            None => {
                let mut client = AuthClient::new(channel.clone());
                let token = self.in_time(client.authenticate(user.clone())).await?.token;
                let invalid = |_| Status::invalid_argument("the source has sent an invalid token");
                token.parse::<MetadataValue<Ascii>>().map_err(invalid)?
            }
        };
        self.token.replace(Some(token.clone()));
        request.metadata_mut().insert("token", token);
        Ok(request)
    }

    async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, Status> {
        match self.runtime.timeout(self.timeout, call).await {
            Ok(outcome) => outcome.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("no response within --timeout")),
        }
    }
}

/// What may make a failed request succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    None,
    OtherMember,
    /// TLS has failed, which it would again at this member.
    OtherCertificate,
    NewToken,
    Shrink,
}

impl Remedy {
    fn of(status: &Status, has_user: bool) -> Self {
        let (text, is_etcds) = (status.message(), status.message().starts_with("etcdserver:"));
        match status.code() {
            _ if TlsError::find(status).is_some() => Self::OtherCertificate,
            Code::Unauthenticated if has_user => Self::NewToken,
            _ if has_user && text.contains("revision of auth store is old") => Self::NewToken,
            // gRPC's limits of a message, on this side and on the source's.
            Code::OutOfRange | Code::ResourceExhausted if !is_etcds => Self::Shrink,
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal => Self::OtherMember,
            _ => Self::None,
        }
    }
}

fn failure(address: &str, status: &Status, retryable: bool) -> TransferError {
    let mut message = format!("cannot read the etcd at {address}: {}", status.message());
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let text = error.to_string();
        if !message.contains(&text) {
            message = format!("{message}: {text}");
        }
        cause = error.source();
    }
    let (code, hint) = match status.code() {
        Code::OutOfRange if status.message().ends_with("has been compacted") => (
            COMPACTED_CODE,
            "stop the source's clients and its auto-compaction, and import again with --replace",
        ),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
            (SOURCE_CODE, "pass --from-user or --from-cert for a user who may read all keys")
        }
        _ => (SOURCE_CODE, "check --from and its certificates, and that the source has a leader"),
    };
    TransferError {
        cause: Cause::Own { code, retryable },
        ..TransferError::new(code, message, hint)
    }
}

fn credentials(user: &str) -> Result<AuthenticateRequest, TransferError> {
    let (name, password) = match user.split_once(':') {
        Some((name, password)) => (name, Some(password.to_owned())),
        None => (user, std::env::var(PASSWORD_VARIABLE).ok()),
    };
    let hint = format!("set {PASSWORD_VARIABLE}, or pass NAME:PASSWORD");
    let password =
        password.ok_or_else(|| TransferError::usage("--from-user has no password", &hint))?;
    Ok(AuthenticateRequest { name: name.to_owned(), password })
}

/// The lowest key. As the end of an interval, it stands for no end.
fn first_key() -> Bytes {
    Bytes::from_static(&[0])
}

fn keys_from(key: Bytes, revision: i64) -> RangeRequest {
    RangeRequest { key, range_end: first_key(), revision, ..RangeRequest::default() }
}

/// The limit of the page after one of `pairs` with `bytes`. It at most doubles.
fn next_limit(limit: usize, pairs: usize, bytes: usize) -> usize {
    (PAGE_BYTES * pairs / bytes.max(1)).clamp(1, PAGE_PAIRS_MAX.min(2 * limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_gradually_and_shrink_at_once() {
        assert_eq!(next_limit(16, 16, 1600), 32);
        assert_eq!(next_limit(PAGE_PAIRS_MAX, PAGE_PAIRS_MAX, 9999), PAGE_PAIRS_MAX);
        assert_eq!(next_limit(32, 32, 32 * (3 << 19)), 2);
        assert_eq!(next_limit(1, 1, 10 << 20), 1);
    }

    #[test]
    fn a_compaction_is_not_taken_for_a_large_page() {
        let compacted =
            Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
        assert_eq!(Remedy::of(&compacted, true), Remedy::None);
        assert_eq!(failure("a:1", &compacted, false).code(), COMPACTED_CODE);
        let large = Status::out_of_range("Error, decoded message length too large");
        assert_eq!(Remedy::of(&large, true), Remedy::Shrink);
    }
}
