//! Named cursors: feed positions in the placement driver's tables, which hold back the GC safe point.
//!
//! A cursor holds the safe point only while its lag is within its limit, because a hold keeps garbage in the whole
//! cluster. It has *expired* once the safe point has passed it. Both follow from the row, so expiry writes nothing.
//! While a disk is nearly full, the safe point also passes cursors within their limit (`cursor_eviction`). An expired
//! cursor stays until a new one needs its place (`cursor_room`).
//!
//! A restore from another cluster expires the cursors of its keys that were opened before it. From then on, and after a
//! recovery, a missing cursor may be a lost one, so it is created only by a reset or at a later position.
//!
//! A change may name the generation for which its caller's rights were `checked`, or 0 if there was no such cursor. It
//! then fails with `ABORTED` if the cursor has been opened or deleted since, because its keys may differ.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_proto::cribwork::feed;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::{FeedError, check_position, requested_spans};
use cribwork_types::feed::{Position, is_chain_cursor, run_of_cursor};
use cribwork_types::{FeatureLevel, KeyRange, SpanSet, Timestamp, mutant};
use tonic::Status;

use super::PlacementDriver;
use super::cursor_room::DroppedCursor;
use super::meta_storage::{self, CursorRow};
use super::state::LeaderState;

/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The default limit of a cursor's lag.
const MAX_LAG: Duration = Duration::from_secs(24 * 3600);

fn check_name(name: &str) -> Result<(), ServerError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._/-".contains(&byte);
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed) {
        true => Ok(()),
        false => Err(ServerError::Invalid(format!(
            "a cursor's name must have 1 to {NAME_BYTES_MAX} characters: ASCII letters, digits or . _ / -"
        ))),
    }
}

/// A backup records its cluster, so restores need not end its cursor.
pub(super) fn is_of_backup(name: &str) -> bool {
    is_chain_cursor(name) || run_of_cursor(name).is_some()
}

impl CursorRow {
    fn lag_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.position.ts.physical_ms())
    }
}

impl LeaderState {
    /// The lowest timestamp that a cursor holds.
    pub(super) fn cursor_hold(&self, now_ms: u64) -> Option<Timestamp> {
        self.cursor_holds(now_ms).map(|(_, ts, _)| ts).min()
    }

    /// The cursors that hold the safe point: name, timestamp, and the milliseconds until the lag exceeds its limit.
    pub(super) fn cursor_holds(&self, now_ms: u64) -> impl Iterator<Item = (&str, Timestamp, u64)> {
        self.cursors.iter().filter_map(move |(name, row)| {
            let left_ms = row.max_lag_ms.checked_sub(row.lag_ms(now_ms))?;
            let holds = !self.has_expired(name, row) && !mutant!("cursor-holds-nothing");
            holds.then(|| (name.as_str(), row.position.complete_ts(), left_ms))
        })
    }

    /// True if a chain of backups, or a backup that has begun, may need the history of any user key in `spans`.
    pub(super) fn is_backed_up(&self, spans: &[KeyRange]) -> bool {
        self.live_cursors_of(spans).any(|(name, _)| is_of_backup(name))
    }

    /// True if a backup that began before `ts` is running or can be resumed, and copies any user key in `spans`.
    pub(super) fn is_being_copied(&self, spans: &[KeyRange], ts: Timestamp, now_ms: u64) -> bool {
        let mut runs =
            self.live_cursors_of(spans).filter(|(name, _)| run_of_cursor(name).is_some());
        runs.any(|(_, row)| row.position.ts <= ts && row.lag_ms(now_ms) <= row.max_lag_ms)
    }

    fn live_cursors_of(&self, spans: &[KeyRange]) -> impl Iterator<Item = (&String, &CursorRow)> {
        self.cursors.iter().filter(move |(name, row)| {
            spans.iter().any(|span| row.spans.overlaps(span)) && !self.has_expired(name, row)
        })
    }

    pub(super) fn has_expired(&self, name: &str, row: &CursorRow) -> bool {
        row.position.complete_ts().get() < self.safe_point.max(self.recovered_at)
            || self.check_not_restored(name, row).is_err()
    }

    /// Compares the generation, which is the time of the last open. A commit could move the position past the restore.
    fn check_not_restored(&self, name: &str, row: &CursorRow) -> Result<(), FeedError> {
        let is_restored = self.restored_after(Timestamp(row.generation), &row.spans).is_some();
        match is_restored && !is_of_backup(name) && !mutant!("cursor-outlives-restore") {
            true => Err(FeedError::CursorRestored(name.to_owned())),
            false => Ok(()),
        }
    }

    /// Refuses a position that may be from another cluster. Position 0 is that of an empty copy, in any cluster.
    fn check_origin(&self, position: &Position, spans: &SpanSet) -> Result<(), FeedError> {
        if position.ts == Timestamp::ZERO || mutant!("feed-of-another-history") {
            return Ok(());
        }
        if let Some(ts) = self.restored_after(position.complete_ts(), spans) {
            return Err(FeedError::Restored { position: position.ts, ts });
        }
        match position.ts < self.created_at {
            true => Err(FeedError::BeforeCreation { position: position.ts, ts: self.created_at }),
            false => Ok(()),
        }
    }

    /// Refuses a position from a deleted keyspace of the same name, because no change deletes that one's keys.
    fn check_keyspace(&self, position: &Position, spans: &SpanSet) -> Result<(), FeedError> {
        match self.keyspaces.had_namesake(spans, position.ts) && !mutant!("feed-crosses-keyspaces")
        {
            true => Err(FeedError::OtherKeyspace(position.ts)),
            false => Ok(()),
        }
    }

    /// Refuses to create a cursor for a consumer that may have had one in another history.
    fn check_new(&self, request: &feed::OpenRequest, row: &CursorRow) -> Result<(), FeedError> {
        if is_of_backup(&request.name) {
            return Ok(());
        }
        let is_deliberate = request.reset || request.after.as_ref().is_some_and(|it| it.ts != 0);
        let may_be_lost =
            self.recovered_at != 0 || self.restored_after(Timestamp::ZERO, &row.spans).is_some();
        if may_be_lost && !is_deliberate && !mutant!("lost-cursor-recreated") {
            return Err(FeedError::CursorLost(request.name.clone()));
        }
        let may_be_dropped = self.dropped_cursors.may_contain(&request.name);
        if may_be_dropped && !is_deliberate && !mutant!("dropped-cursor-recreated") {
            return Err(FeedError::CursorDropped(request.name.clone()));
        }
        self.check_keyspace(&row.position, &row.spans)?;
        self.check_origin(&row.position, &row.spans)
    }

    fn check_generation(&self, name: &str, checked: Option<u64>) -> Result<(), ServerError> {
        let stored = self.cursors.get(name).map_or(0, |row| row.generation);
        match checked.is_none_or(|checked| checked == stored) {
            true => Ok(()),
            false => Err(Status::aborted("the cursor has changed since it was checked").into()),
        }
    }

    /// Refuses a position from before a rollback of the disks, or from a clone. `history_id` is 0 if it is unknown.
    fn check_lineage(&self, position: &Position, history_id: u64) -> Result<(), FeedError> {
        self.lineage.check(position.ts, history_id, Timestamp(self.safe_point))
    }

    /// The response to a check at `now`. An era that is not stored yet has no id that a later leader would know.
    fn checked(&self, now: Timestamp) -> feed::CheckResponse {
        let mut response = feed::CheckResponse { now: now.get(), ..Default::default() };
        if self.features >= FeatureLevel::HISTORY {
            response.history_id = self.lineage.own().id;
            response.history_until = Timestamp::new(self.tso.window_ms(), 0).get();
        }
        response
    }

    fn check_recovery(&self, position: &Position) -> Result<(), FeedError> {
        match position.complete_ts().get() < self.recovered_at {
            true => Err(FeedError::Recovered(position.ts)),
            false => Ok(()),
        }
    }

    pub(super) fn describe(&self, name: &str, row: &CursorRow, now_ms: u64) -> feed::Cursor {
        feed::Cursor {
            name: name.to_owned(),
            spans: row.spans.spans().iter().cloned().map(Into::into).collect(),
            position: Some(row.position.clone().into()),
            generation: row.generation,
            max_lag_ms: row.max_lag_ms,
            lag_ms: row.lag_ms(now_ms),
            expired: self.has_expired(name, row),
            keyspace: self.keyspaces.name_of(&row.spans),
        }
    }

    /// The row of a cursor that is opened at `now`, a new timestamp.
    fn opened(
        &self,
        request: &feed::OpenRequest,
        now: Timestamp,
    ) -> Result<CursorRow, ServerError> {
        let (spans, old) = (requested_spans(&request.spans)?, self.cursors.get(&request.name));
        let mut row = match old.filter(|_| !request.reset) {
            Some(old) if !request.spans.is_empty() && old.spans != spans => {
                let why = format!(
                    "the cursor {} follows other keys; reset it to change them",
                    request.name
                );
                return Err(ServerError::Invalid(why));
            }
            Some(old) => old.clone(),
            None => {
                let position = request.after.clone().map_or(Position::at(now), Into::into);
                check_position(&position, now)?;
                self.check_lineage(&position, 0)?;
                let (generation, max_lag_ms) = (now.get(), MAX_LAG.as_millis() as u64);
                let row = CursorRow { spans, position, generation, max_lag_ms };
                self.check_new(request, &row)?;
                row
            }
        };
        self.check_recovery(&row.position)?;
        self.check_not_restored(&request.name, &row)?;
        if self.has_expired(&request.name, &row) {
            let (position, safe_point) = (row.position.complete_ts(), Timestamp(self.safe_point));
            return Err(FeedError::TooOld { position, safe_point }.into());
        }
        // A timestamp, so that a cursor that is deleted and created again does not repeat a generation.
        row.generation = now.get().max(old.map_or(0, |old| old.generation + 1));
        if request.max_lag_ms != 0 {
            row.max_lag_ms = request.max_lag_ms;
        }
        Ok(row)
    }

    /// Rejects feed requests until every store supports them.
    fn check_feeds(&self) -> Result<(), FeedError> {
        self.check_level(FeatureLevel::FEED)
    }

    pub(super) fn check_level(&self, needed: FeatureLevel) -> Result<(), FeedError> {
        if self.features >= needed {
            return Ok(());
        }
        let is_old = |level: Option<FeatureLevel>| level.is_some_and(|it| it < needed);
        Err(match self.known().find(|(_, level)| is_old(*level)) {
            Some((store, _)) => {
                FeedError::Unsupported(format!("store {store} runs an older build"))
            }
            None if self.settings.holds_features() => {
                FeedError::Unsupported("hold_features is on".to_owned())
            }
            None => FeedError::Unavailable(
                "not all stores have reported their feature level yet".to_owned(),
            ),
        })
    }
}

impl PlacementDriver {
    /// Fails if the cluster does not support feeds, or the position is in the future or may be of another history.
    /// Returns a timestamp from before the check, and the id of its history.
    pub(crate) async fn check_feed(
        &self,
        request: feed::CheckRequest,
    ) -> Result<feed::CheckResponse, ServerError> {
        let (spans, now) = (requested_spans(&request.spans)?, self.take_timestamps(1).await?);
        let is_own = request.identified || request.after.is_none();
        let after = request.after.map_or(Position::at(now), Into::into);
        self.with_state(|state| {
            state.check_recovery(&after)?;
            // A position of another history may also be in the future.
            state.check_lineage(&after, request.history_id)?;
            check_position(&after, now)?;
            state.check_feeds()?;
            state.check_keyspace(&after, &spans)?;
            if !is_own {
                state.check_origin(&after, &spans)?;
            }
            Ok(state.checked(now))
        })?
    }

    /// Records that the user keys in `spans` are being restored from another cluster.
    pub(crate) async fn record_restore(&self, spans: &[feed::Span]) -> Result<(), ServerError> {
        let spans = requested_spans(spans)?;
        // Until the first mark is stored, feeds and cursors can still pass its timestamp. None passes the second.
        for _ in 0..2 {
            let now = self.take_timestamps(1).await?;
            let plan = |state: &LeaderState| {
                state.check_level(FeatureLevel::RESTORE)?;
                let restores = state.with_restore(&spans, now);
                Ok((vec![meta_storage::restores(&restores)], restores))
            };
            self.change(plan, |state, restores| state.restores = restores.clone()).await?;
        }
        Ok(())
    }

    pub(crate) async fn open_cursor(
        &self,
        request: feed::OpenRequest,
        checked: Option<u64>,
    ) -> Result<feed::Cursor, ServerError> {
        check_name(&request.name)?;
        let now = self.take_timestamps(1).await?;
        self.write_cursor(&request.name, checked, |state| state.opened(&request, now)).await
    }

    pub(crate) async fn commit_cursor(
        &self,
        request: feed::CommitRequest,
        checked: Option<u64>,
    ) -> Result<feed::Cursor, ServerError> {
        let feed::CommitRequest { name, generation, position } = request;
        check_name(&name)?;
        let position = Position::from(position.unwrap_or_default());
        check_position(&position, self.take_timestamps(1).await?)?;
        let moved = |state: &LeaderState| {
            // First, because a rollback also undoes the opening of the cursor.
            state.check_lineage(&position, 0)?;
            let old = state.cursors.get(&name).ok_or_else(|| FeedError::NoCursor(name.clone()))?;
            if old.generation != generation && !mutant!("cursor-unfenced") {
                return Err(FeedError::Fenced(name.clone()).into());
            }
            state.check_not_restored(&name, old)?;
            Ok(CursorRow { position: position.max(old.position.clone()), ..old.clone() })
        };
        self.write_cursor(&name, checked, moved).await
    }

    /// Stores the row that `plan` returns. It is written even if it is unchanged, which proves this node's leadership.
    async fn write_cursor(
        &self,
        name: &str,
        checked: Option<u64>,
        plan: impl FnOnce(&LeaderState) -> Result<CursorRow, ServerError>,
    ) -> Result<feed::Cursor, ServerError> {
        let plan = |state: &LeaderState| {
            state.check_feeds()?;
            state.check_generation(name, checked)?;
            let row = plan(state)?;
            let dropped = state.room_for_cursor(name)?;
            let mut rows = vec![meta_storage::cursor(name, Some(&row))];
            rows.extend(dropped.iter().flat_map(DroppedCursor::rows));
            Ok((rows, (row, dropped)))
        };
        let key = name.to_owned();
        let store = move |state: &mut LeaderState,
                          (row, dropped): &(CursorRow, Option<DroppedCursor>)| {
            dropped.iter().for_each(|dropped| dropped.apply(state));
            state.cursors.insert(key, row.clone());
        };
        let (row, _) = self.change(plan, store).await?;
        let now_ms = self.time_ms();
        self.with_state(|state| state.describe(name, &row, now_ms))
    }

    pub(crate) async fn list_cursors(&self) -> Result<Vec<feed::Cursor>, ServerError> {
        // Proves that this node still leads.
        let now_ms = self.take_timestamps(1).await?.physical_ms();
        self.with_state(|state| {
            state.check_feeds()?;
            Ok(state.cursors.iter().map(|(name, row)| state.describe(name, row, now_ms)).collect())
        })?
    }

    /// Returns whether the cursor existed.
    pub(crate) async fn delete_cursor(
        &self,
        name: &str,
        checked: Option<u64>,
    ) -> Result<bool, ServerError> {
        check_name(name)?;
        let plan = |state: &LeaderState| {
            state.check_generation(name, checked)?;
            Ok((vec![meta_storage::cursor(name, None)], state.cursors.contains_key(name)))
        };
        let key = name.to_owned();
        self.change(plan, move |state, _| drop(state.cursors.remove(&key))).await
    }

    /// Updates the metrics of the cursors. Only the placement leader has any.
    pub(super) fn report_cursors(&self) {
        let now_ms = self.time_ms();
        let lags = self.with_state(|state| {
            let lag = |name: &str, row: &CursorRow| {
                (row.lag_ms(now_ms), row.max_lag_ms, state.has_expired(name, row))
            };
            state.cursors.iter().map(|(name, row)| (name.clone(), lag(name, row))).collect()
        });
        let lags: BTreeMap<String, _> = lags.unwrap_or_default();
        self.parts().metrics.cursors.set(lags);
    }
}
