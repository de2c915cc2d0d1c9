//! Keeps V1 keys and keyspaces apart (decision 0092).
//!
//! Invariant: a request that may reach a keyspace is checked against a list that was fetched after this store had seen
//! the range's epoch version. The request takes effect only in that version, and the placement leader raises it before
//! it reserves a prefix or deletes a keyspace's data.

use std::collections::HashMap;
use std::sync::Arc;

use cribwork_multiraft::ReadHandle;
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::keyspace::{Field, Scope, scope_of};
use cribwork_proto::kvrpcpb::Context;
use cribwork_rpc::ServerError;
use cribwork_rpc::keyspace_error::{find, find_enabled};
use cribwork_types::keyspace::{
    DEFAULT_NAME, FENCED_VERSION, KeyspaceId, Mode, Prefix, may_overlap,
};
use cribwork_types::{CodedError, KeyRange, RangeDescriptor, RangeId, mutant};
use parking_lot::RwLock;
use tokio::sync::Mutex;

use crate::request::call::Call;
use crate::request::context::{HIDE_KEYSPACES, Target};
use crate::request::failure::{self, Failure};
use crate::request::hiding::{Hiding, Reserved};
use crate::request::keyspace::{confine, decode_rows, encode_raw};
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::request::response::KvResponse;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;

/// A store's copy of the list of keyspaces.
#[derive(Default)]
pub(crate) struct KnownKeyspaces {
    known: RwLock<Known>,
    /// Held during a fetch, so that no list replaces a newer one.
    fetching: Mutex<()>,
    /// Held while a keyspace is prepared for its first request.
    preparing: Mutex<()>,
}

#[derive(Default)]
struct Known {
    keyspaces: Vec<Keyspace>,
    reserved: Arc<Reserved>,
    /// The epoch version for which the list is new enough, by local range.
    versions: HashMap<RangeId, u64>,
    /// The number of fetches that have begun.
    begun: u64,
    /// The number and the outcome of the last one that has ended.
    ended: Option<(u64, Result<(), ServerError>)>,
}

impl KnownKeyspaces {
    pub(crate) fn reserved(&self) -> Arc<Reserved> {
        self.known.read().reserved.clone()
    }

    /// The name of the keyspace that reserves the plain `key`.
    pub(crate) fn owner_of(&self, key: &[u8]) -> Option<String> {
        let id = KeyspaceId::of_key(key)?;
        find(&self.known.read().keyspaces, id).map(|it| it.name.clone())
    }

    pub(super) fn retain(&self, is_local: impl Fn(RangeId) -> bool) {
        self.known.write().versions.retain(|range, _| is_local(*range));
    }

    fn is_current(&self, range: RangeId, version: u64) -> bool {
        self.known.read().versions.get(&range) == Some(&version)
    }

    /// True if the list is new enough for a request with `context`, and has its keyspace as enabled.
    fn admits(&self, context: Option<&Context>, id: KeyspaceId) -> bool {
        let is_current = |it: &Context| {
            self.is_current(RangeId(it.region_id), it.region_epoch.unwrap_or_default().version)
        };
        context.is_some_and(is_current) && find_enabled(&self.known.read().keyspaces, id).is_ok()
    }

    /// Removes the rows of keyspaces from the snapshot of a request that must not see them.
    pub(super) fn hide(&self, target: &Target, mut handle: ReadHandle) -> ReadHandle {
        if target.hides_keyspaces && !mutant!("v1-reads-keyspace") {
            handle.snapshot = Arc::new(Hiding { base: handle.snapshot, reserved: self.reserved() });
        }
        handle
    }
}

/// True if `reaches` holds for some key or span of the request, or the request names none and so acts on its whole range.
fn any_field(request: &mut impl Call, mut reaches: impl FnMut(Field<'_>) -> bool) -> bool {
    let mut found = None;
    request.visit_keys(&mut |field| found = Some(found == Some(true) || reaches(field)));
    found != Some(false)
}

/// True if the request can run without the list of keyspaces.
pub(crate) fn needs_no_list(request: &mut impl Call) -> bool {
    let Some(context) = request.context() else { return true };
    // TiKV's clients have the version of a raw-only range in `conf_ver`.
    let version = context.region_epoch.map_or(0, |it| it.version.max(it.conf_ver));
    match scope_of(Some(context)) {
        Scope::Keyspace => false,
        _ if context.keyspace_id == HIDE_KEYSPACES => false,
        Scope::V1 if version >= FENCED_VERSION => !any_field(request, |field| match field {
            Field::Key(key) => KeyspaceId::of_key(key).is_some(),
            Field::Span(start, end) => may_overlap(&KeyRange::new(start.clone(), end.clone())),
            Field::Rows(..) => true,
        }),
        Scope::V1 | Scope::All => true,
    }
}

fn adds_data(kind: Kind) -> bool {
    use Kind::{OneShot, PessimisticLock, Prewrite, RawBatchPut, RawCompareAndSwap, RawPut};
    matches!(kind, Prewrite | PessimisticLock | OneShot | RawPut | RawBatchPut | RawCompareAndSwap)
}

fn unavailable(range: RangeId, error: ServerError) -> Failure {
    match error {
        error if error.is_retryable() => {
            failure::back_off(range, format!("cannot look up the keyspaces: {error}"))
        }
        ServerError::Remote { code, message, hint, .. } if !code.is_empty() => {
            Failure::Refused(format!("{code}: {message}; {hint}"))
        }
        error => error.into(),
    }
}

impl Scheduler {
    /// The prefix of a transactional V2 read that has nothing to wait for or to convert.
    pub(crate) fn admitted_prefix<R: Call>(&self, request: &mut R) -> Option<Prefix> {
        if R::MODE != Some(Mode::Txn) || scope_of(request.context()) != Scope::Keyspace {
            return None;
        }
        confine(request).ok()?.filter(|it| self.keyspaces.admits(request.context(), it.id))
    }

    /// Runs a command on the keys that its API version sees.
    pub(super) async fn run_in_scope<C: Command>(
        self: &Arc<Self>,
        mut command: C,
        origin: &Origin,
    ) -> Result<C::Response, Failure> {
        let mut is_encoded = false;
        if !needs_no_list(&mut command) {
            command.context_or_default().keyspace_id = 0;
            if scope_of(command.context()) == Scope::V1 {
                self.avoid_keyspaces(&mut command).await?;
            } else if let Some(prefix) = confine(&mut command)? {
                if !self.keyspaces.admits(command.context(), prefix.id) {
                    Box::pin(self.enter(&command, prefix.id)).await?;
                }
                is_encoded = C::MODE == Some(Mode::Raw);
                if is_encoded {
                    encode_raw(&mut command, prefix)?;
                }
            } else {
                self.update_list(&*self.addressed(command.context())?).await?;
            }
        }
        let mut response = command.run(self, origin).await?;
        if let Some(rows) = response.rows().filter(|_| is_encoded) {
            decode_rows(rows)?;
        }
        Ok(response)
    }

    /// The range of a request, if this store has seen it at the version that the request expects.
    fn addressed(&self, context: Option<&Context>) -> Result<Arc<RangeDescriptor>, Failure> {
        let target = self.target(context)?;
        let range = target.replica.descriptor();
        if let Err(failure) = target.check_version(&self.multi, range.epoch) {
            // A client retries at a replica that is behind, unless it is sent elsewhere.
            let view = target.replica.leader();
            let is_right_store = view.is_self || target.follower_read;
            return Err(if is_right_store {
                failure
            } else {
                failure::not_leader(range.id, view.leader)
            });
        }
        Ok(range)
    }

    /// Refuses a V1 request that would add data to a keyspace, and marks any other that reaches one.
    async fn avoid_keyspaces<C: Call>(&self, request: &mut C) -> Result<(), Failure> {
        // It sends a request of its own to each range.
        if matches!(C::KIND, Kind::UnsafeDestroyRange) {
            return Ok(());
        }
        let range = self.addressed(request.context())?;
        if !may_overlap(&range.span) {
            return Ok(());
        }
        self.update_list(&range).await?;
        let (reserved, mut owner) = (self.keyspaces.reserved(), None);
        let reaches = any_field(request, |field| match field {
            Field::Key(key) => {
                owner = self.keyspaces.owner_of(key);
                owner.is_some()
            }
            Field::Span(start, end) => {
                reserved.plain.overlaps(&KeyRange::new(start.clone(), end.clone()))
            }
            Field::Rows(..) => true,
        });
        if let Some(name) = owner.filter(|_| adds_data(C::KIND)) {
            return Err(Failure::Refused(format!(
                "CW-KEYSPACE-RESERVED: a key starts with the four bytes that keyspace {name} reserves; use API V2, or another key"
            )));
        }
        if reaches {
            request.context_or_default().keyspace_id = HIDE_KEYSPACES;
        }
        Ok(())
    }

    /// Checks against a new list that the keyspace of a V2 request is enabled. Its first use creates `DEFAULT`.
    async fn enter<C: Call>(&self, request: &C, id: KeyspaceId) -> Result<(), Failure> {
        let has_range = !matches!(C::KIND, Kind::UnsafeDestroyRange);
        let range = has_range.then(|| self.addressed(request.context())).transpose()?;
        let range_id = range.as_ref().map(|it| it.id).unwrap_or_default();
        self.fetch_list(range.as_deref()).await?;
        let found =
            find_enabled(&self.keyspaces.known.read().keyspaces, id).map(|it| it.name.clone());
        let name = match found {
            Ok(_) if range.as_ref().is_none_or(|it| it.epoch.version >= FENCED_VERSION) => {
                return Ok(());
            }
            Ok(name) => name,
            Err(_) if id == KeyspaceId::DEFAULT => DEFAULT_NAME.to_owned(),
            Err(error) => return Err(unavailable(range_id, error.into())),
        };
        let _preparing = self.keyspaces.preparing.lock().await;
        // The fence, for this request or for one before it, changes the epoch.
        has_range.then(|| self.addressed(request.context())).transpose()?;
        self.ranges.ensure_keyspace(&name).await.map_err(|error| unavailable(range_id, error))?;
        match has_range.then(|| self.addressed(request.context())).transpose()? {
            Some(_) => {
                Err(failure::look_up_again(format!("keyspace {name} has changed the range"), None))
            }
            None => Ok(()),
        }
    }

    /// Makes the list new enough for `range`.
    async fn update_list(&self, range: &RangeDescriptor) -> Result<(), Failure> {
        let is_kept = mutant!("keyspace-list-kept") && self.keyspaces.known.read().begun > 0;
        match is_kept || self.keyspaces.is_current(range.id, range.epoch.version) {
            true => Ok(()),
            false => Box::pin(self.fetch_list(Some(range))).await,
        }
    }

    /// Waits for a fetch that begins after this call. Concurrent calls share one.
    async fn fetch_list(&self, range: Option<&RangeDescriptor>) -> Result<(), Failure> {
        let known = &self.keyspaces.known;
        let begun = known.read().begun;
        let _fetching = self.keyspaces.fetching.lock().await;
        let shared = known.read().ended.clone().filter(|(number, _)| *number > begun);
        let outcome = match shared {
            Some((_, outcome)) => outcome,
            None => {
                known.write().begun += 1;
                let fetched = self.ranges.keyspaces().await.map(|keyspaces| {
                    (Reserved::new(keyspaces.iter().map(|it| KeyspaceId(it.id))), keyspaces)
                });
                let mut known = known.write();
                let outcome = fetched.map(|(reserved, keyspaces)| {
                    (known.reserved, known.keyspaces) = (Arc::new(reserved), keyspaces);
                });
                known.ended = Some((known.begun, outcome.clone()));
                outcome
            }
        };
        outcome.map_err(|error| unavailable(range.map(|it| it.id).unwrap_or_default(), error))?;
        if let Some(range) = range.filter(|it| it.epoch.version >= FENCED_VERSION) {
            known.write().versions.insert(range.id, range.epoch.version);
        }
        Ok(())
    }
}
