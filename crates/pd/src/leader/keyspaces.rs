//! The table of keyspaces. A row is never removed: a deleted keyspace keeps its id and its prefixes.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_rpc::keyspace_error::{KeyspaceError, find};
use cribwork_types::keyspace::{KeyspaceId, Prefix};
use cribwork_types::{FeatureLevel, KeyRange, SpanSet, Timestamp, mutant};
use tokio::sync::{Mutex, RwLock};

use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

/// The locks of one leader's table, in the order in which they are taken.
#[derive(Default)]
pub(crate) struct Locks {
    /// The deleted keyspaces whose keys a task is freeing.
    pub(crate) freeing: parking_lot::Mutex<BTreeSet<u32>>,
    /// Held while a keyspace is being deleted.
    pub(crate) clearing: Mutex<()>,
    /// Held from reading a row until it is changed.
    pub(crate) changing: Mutex<()>,
    /// Held for writing from the first fence of a new keyspace until its outcome is stored. Listings wait for it.
    pub(crate) reserving: RwLock<()>,
}

pub(super) struct KeyspaceTable {
    /// By id.
    rows: Vec<Keyspace>,
    locks: Arc<Locks>,
}

impl KeyspaceTable {
    pub(super) fn new(rows: Vec<Keyspace>) -> Self {
        Self { rows, locks: Arc::default() }
    }

    /// True if the user keys of `span` lie in one keyspace. Any other span is one of V1, and excludes the keyspaces.
    pub(super) fn confines(&self, span: &KeyRange) -> bool {
        let prefix = Prefix::of_spans(std::slice::from_ref(span));
        prefix.is_some_and(|it| find(&self.rows, it.id).is_some())
            || mutant!("restore-ends-other-feeds")
    }

    /// True if `spans` lie under one prefix of a keyspace whose name another keyspace had at `ts`. The feed of a backup
    /// has both prefixes.
    pub(super) fn had_namesake(&self, spans: &SpanSet, ts: Timestamp) -> bool {
        let own = Prefix::of_spans(spans.spans()).and_then(|it| find(&self.rows, it.id));
        let Some(own) = own.filter(|it| ts.get() < it.created_at) else { return false };
        // A restored keyspace was created more than once.
        let named = self.rows.iter().filter(|it| it.name == own.name);
        let creations = named.flat_map(|it| [(it.first_created_at, it.id), (it.created_at, it.id)]);
        let last = creations.filter(|(at, _)| (1..=ts.get()).contains(at)).max();
        last.is_some_and(|(_, id)| id != own.id)
    }

    /// The user keys of all keyspaces.
    pub(super) fn reserved(&self) -> SpanSet {
        self.rows.iter().flat_map(|it| KeyspaceId(it.id).spans()).collect()
    }

    /// The name of the keyspace in which the user keys of `spans` lie; empty if there is none.
    pub(super) fn name_of(&self, spans: &SpanSet) -> String {
        // The cursor of a backup has both prefixes of its keyspace.
        let mut ids = spans.spans().chunks(1).map(|span| Prefix::of_spans(span).map(|it| it.id));
        let id = ids.next().flatten().filter(|first| ids.all(|id| id == Some(*first)));
        let found = id.and_then(|id| find(&self.rows, id));
        found.map(|it| it.name.clone()).unwrap_or_default()
    }
}

/// The table as one leader has loaded it. Every call fails once that state has been dropped, because the next one has
/// other locks.
#[derive(Clone)]
pub(crate) struct KeyspaceTerm {
    pub(crate) driver: PlacementDriver,
    pub(crate) locks: Arc<Locks>,
}

impl KeyspaceTerm {
    pub(crate) fn of(driver: PlacementDriver) -> Result<Self, ServerError> {
        let locks = driver.with_state(|state| state.keyspaces.locks.clone())?;
        Ok(Self { driver, locks })
    }

    fn check(&self, state: &LeaderState) -> Result<(), ServerError> {
        match Arc::ptr_eq(&state.keyspaces.locks, &self.locks) {
            true => Ok(()),
            false => Err(ServerError::NotPlacementLeader { leader: None }),
        }
    }

    /// A new timestamp, which proves that this node still leads.
    pub(crate) async fn now(&self) -> Result<u64, ServerError> {
        let now = self.driver.take_timestamps(1).await?;
        self.driver.with_state(|state| self.check(state))?.map(|()| now.get())
    }

    /// All rows, with the outcome of every creation that has fenced a range before this call.
    pub(crate) async fn rows(&self) -> Result<Vec<Keyspace>, ServerError> {
        let _decided = self.locks.reserving.read().await;
        self.now().await?;
        self.driver.with_state(|state| self.check(state).map(|()| state.keyspaces.rows.clone()))?
    }

    /// Fails unless every store supports keyspaces.
    pub(crate) fn check_level(&self) -> Result<(), ServerError> {
        match self.driver.with_state(|state| state.check_level(FeatureLevel::MIGRATION))? {
            Ok(()) => Ok(()),
            Err(FeedError::Unsupported(_)) => Err(KeyspaceError::Unsupported.into()),
            Err(_) => {
                Err(ServerError::Timeout { what: "waiting for the feature level of every store" })
            }
        }
    }

    /// True if a row may say that its keyspace has keys, or was deleted before.
    pub(crate) fn records_deletions(&self) -> Result<bool, ServerError> {
        self.driver.with_state(|state| state.features >= FeatureLevel::HISTORY)
    }

    /// True if a backup may need the history of the keyspace `id`.
    pub(crate) fn is_backed_up(&self, id: KeyspaceId) -> Result<bool, ServerError> {
        self.driver.with_state(|state| state.is_backed_up(&id.spans()))
    }

    /// The deleted keyspaces that have keys, and that no backup from before their deletion is still copying.
    pub(crate) fn due_to_be_freed(&self) -> Result<Vec<KeyspaceId>, ServerError> {
        let now_ms = self.driver.time_ms();
        self.driver.with_state(|state| {
            let is_due = |row: &&Keyspace| {
                let spans = KeyspaceId(row.id).spans();
                !state.is_being_copied(&spans, Timestamp(row.deleted_at), now_ms)
                    || mutant!("keyspace-freed-under-backup")
            };
            let deleted = state.keyspaces.rows.iter().filter(|row| row.has_keys);
            deleted.filter(is_due).map(|row| KeyspaceId(row.id)).collect()
        })
    }

    /// Adds or replaces a row.
    pub(crate) async fn store(&self, row: Keyspace) -> Result<Keyspace, ServerError> {
        let plan = |state: &LeaderState| {
            self.check(state).map(|()| (vec![meta_storage::keyspace(&row)], row))
        };
        let commit = |state: &mut LeaderState, row: &Keyspace| {
            let rows = &mut state.keyspaces.rows;
            match rows.binary_search_by_key(&row.id, |it| it.id) {
                Ok(at) => rows[at] = row.clone(),
                Err(at) => rows.insert(at, row.clone()),
            }
        };
        self.driver.change(plan, commit).await
    }
}
