//! Compaction, and the purge that follows it.
//!
//! A compaction only forbids reads. The *floor* then rises to the compacted revision, or to the oldest hold. The purge
//! removes the versions that ended *below* the floor, so the events at the floor keep their predecessors. It removes a
//! version's log row first, because the superseded row is the only way to find that.
//! A defragmentation also removes those predecessors.
//!
//! Holds never refuse a write. The purge measures what they keep, which the quota then does not count, and they end
//! early before they fill the index or a disk.

use bytes::Bytes;
use cribwork_proto::cribwork::namespaces::{ExportRequest, ExportResponse, HoldRequest, Pair};
use cribwork_proto::etcd::cribwork::rows::{Hold, Mark};
use cribwork_types::{Cf, KeyRange, mutant};
use prost::Message;

use crate::draft::{Draft, Stop, encoded};
use crate::keys::{self, Kind};
use crate::limits::{
    BRIEF_HOLD_MS_MAX, HOLDS_MAX, LABEL_BYTES_MAX, PAIR_OVERHEAD_BYTES, page_bytes,
};
use crate::write::sizes;
use crate::{Failure, FailureKind, Position, State, Version};

/// Maximum number of rows that one search for garbage reads.
const SEARCH_ROWS_MAX: usize = 64 * 1024;
/// Marks are this many times closer together than the history is long.
const MARKS_PER_HISTORY: u64 = 24;

/// After an outage, every hold has at least this long left. Backups and snapshots renew theirs every minute.
const HOLD_GRACE_MS: u64 = 5 * 60 * 1000;

/// Versions that no read needs any more.
#[derive(Debug, Default)]
pub struct Garbage {
    /// Their log rows.
    pub positions: Vec<Position>,
    /// Their superseded rows, for [`Draft::forget`].
    pub rows: Vec<Bytes>,
    /// Where the search continues; `None` at the end.
    pub next: Option<Bytes>,
}

/// One pass over the superseded versions.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Purge {
    floor: i64,
    compacted: i64,
    /// The index bytes of the versions so far that ended from `floor` on, and below `compacted`.
    held_bytes: u64,
    /// The whole size of the versions so far that stay, although no client can read them.
    unused_bytes: u64,
    is_defragmenting: bool,
}

/// True if no read at `revision` or later returns `version`, and no event has it as its new pair.
fn is_unused(version: &Version, revision: i64) -> bool {
    version.ended <= revision
        && (version.mod_revision < revision || mutant!("etcd-defragment-drops-events"))
}

impl Purge {
    /// The purge that `state` needs, if any.
    pub fn due(state: &State) -> Option<Self> {
        let State { floor, compacted, purged, measured, is_defragmenting, .. } = *state;
        let purge =
            Self { compacted: compacted.max(floor), is_defragmenting, ..Self::below(floor) };
        (floor > purged || compacted > measured || is_defragmenting).then_some(purge)
    }

    fn below(floor: i64) -> Self {
        Self { floor, compacted: floor, held_bytes: 0, unused_bytes: 0, is_defragmenting: false }
    }
}

impl Draft {
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Stop> {
        if revision <= self.state.compacted {
            return Err(FailureKind::Compacted.into());
        }
        self.check_revision(revision)?;
        self.state.compacted = revision;
        self.raise_floor()
    }

    /// Asks for a purge of the versions that the compacted revision has replaced, unless a hold keeps them.
    pub(crate) fn defragment(&mut self) {
        let state = &mut self.state;
        state.is_defragmenting |= state.floor == state.compacted
            && (state.unused_bytes > 0 || Purge::due(state).is_some());
    }

    /// The holds with their rows, also those that have ended.
    pub(crate) fn holds_in_place(&self) -> Result<Vec<(Bytes, Hold)>, Stop> {
        let mut holds = Vec::new();
        self.each_row(keys::table(&self.name, Kind::Hold), |row, value| {
            holds.push((Bytes::copy_from_slice(row), Hold::decode(value)?));
            Ok(true)
        })?;
        Ok(holds)
    }

    /// Deletes the holds that have ended, and raises the floor as far as the others allow.
    fn raise_floor(&mut self) -> Result<(), Stop> {
        let mut floor = self.state.compacted;
        for (row, hold) in self.holds_in_place()? {
            match hold.until_ms > self.conditions.now_ms {
                true => floor = floor.min(hold.revision),
                false => self.write(row, None),
            }
        }
        self.state.floor = self.state.floor.max(floor);
        Ok(())
    }

    /// Gives the holders time to renew their holds. It must precede all other work after an outage.
    ///
    /// # Errors
    /// If the rows cannot be read.
    #[doc(hidden)]
    pub fn extend_holds(&mut self) -> Result<(), Stop> {
        self.atomically(|draft| {
            let until_ms = draft.conditions.now_ms + HOLD_GRACE_MS;
            for (row, hold) in draft.holds_in_place()? {
                if hold.until_ms < until_ms {
                    draft.write(row, encoded(&Hold { until_ms, ..hold }));
                }
            }
            Ok(())
        })
    }

    /// Ends the holds that keep too much. On a full disk, those are all that keep anything. Otherwise brief holds stay,
    /// and the others end if a disk is low, or if they keep more than the quota.
    ///
    /// # Errors
    /// If the rows cannot be read.
    #[doc(hidden)]
    pub fn shed_holds(&mut self, is_disk_low: bool) -> Result<(), Stop> {
        self.atomically(|draft| {
            let State { floor, compacted, purged, held_bytes, .. } = draft.state;
            // After the floor has risen, only the next purge shows what the remaining holds keep.
            let is_too_much = purged >= floor && held_bytes > draft.conditions.index_bytes_max;
            for (row, hold) in draft.holds_in_place()? {
                let is_brief = hold.until_ms <= draft.conditions.now_ms + BRIEF_HOLD_MS_MAX;
                let must_end = draft.conditions.is_disk_full
                    || (!is_brief && (is_disk_low || (is_too_much && hold.revision <= floor)));
                if must_end && hold.revision < compacted && !mutant!("etcd-holds-fill-disk") {
                    draft.write(row, None);
                }
            }
            draft.raise_floor()
        })
    }

    /// Checks that the rows of `revision` exist, whether or not clients may read them.
    fn check_retained(&self, revision: i64) -> Result<(), Failure> {
        match revision {
            _ if revision > self.state.revision => Err(FailureKind::FutureRevision.into()),
            _ if revision < self.state.floor.max(1) => Err(FailureKind::Compacted.into()),
            _ => Ok(()),
        }
    }

    pub(crate) fn hold(&mut self, request: &HoldRequest) -> Result<(), Stop> {
        if request.name.len() > LABEL_BYTES_MAX {
            let why = format!("the name of a hold has at most {LABEL_BYTES_MAX} bytes");
            return Err(Failure::new(FailureKind::Invalid, why).into());
        }
        let row = keys::row(&self.name, Kind::Hold, request.name.as_bytes());
        let now_ms = self.conditions.now_ms;
        let mut hold = None;
        if request.ttl_ms > 0 {
            let revision = if request.revision == 0 { self.revision() } else { request.revision };
            self.check_retained(revision)?;
            let holds = self.holds_in_place()?;
            if holds.iter().filter(|it| it.0 != row && it.1.until_ms > now_ms).count() >= HOLDS_MAX
            {
                let why = format!("a namespace has at most {HOLDS_MAX} holds: end a backup chain");
                return Err(Failure::new(FailureKind::Precondition, why).into());
            }
            hold = encoded(&Hold { revision, until_ms: now_ms.saturating_add(request.ttl_ms) });
        }
        self.write(row, hold);
        self.raise_floor()
    }

    pub(crate) fn export(&mut self, request: &ExportRequest) -> Result<ExportResponse, Stop> {
        self.check_retained(request.revision)?;
        let (mut found, mut bytes, mut page) = (Vec::new(), 0, ExportResponse::default());
        let wanted = KeyRange::new(request.start.clone(), "");
        self.each_version(&wanted, request.revision, |key, version| {
            if bytes >= page_bytes() {
                page.next = Bytes::copy_from_slice(key);
                return Ok(false);
            }
            bytes += PAIR_OVERHEAD_BYTES + key.len() + version.value_bytes as usize;
            found.push((Bytes::copy_from_slice(key), version));
            Ok(true)
        })?;
        for (key, found) in found {
            self.add_to_reply(&key, &found, true)?;
            let Version { create_revision, mod_revision, version, lease, lease_ttl, .. } = found;
            let value = Bytes::new();
            page.pairs.push(Pair {
                key,
                value,
                create_revision,
                mod_revision,
                version,
                lease,
                lease_ttl,
            });
        }
        Ok(page)
    }

    /// Compacts what is older than `history_ms`, unless that is 0, and raises the floor if a hold has ended. To know
    /// the revision at a time, it leaves a mark now and then.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn expire_history(&mut self, history_ms: u64) -> Result<(), Stop> {
        self.atomically(|draft| {
            let (name, now_ms) = (draft.name.clone(), draft.conditions.now_ms);
            let mut marks = Vec::new();
            draft.each_row(keys::table(&name, Kind::Mark), |row, value| {
                marks.push((keys::number(&name, row)?, Mark::decode(value)?.revision));
                Ok(true)
            })?;
            let row = |time_ms: u64| keys::row(&name, Kind::Mark, &time_ms.to_be_bytes());
            let (marked_ms, marked) = marks.last().copied().unwrap_or_default();
            let revision = draft.state.revision;
            if history_ms > 0 && draft.state.importing.is_empty() {
                if revision > marked.max(draft.state.compacted).max(1)
                    && now_ms.abs_diff(marked_ms) > history_ms / MARKS_PER_HISTORY
                {
                    draft.write(row(now_ms), encoded(&Mark { revision }));
                }
                for (time_ms, revision) in marks {
                    if now_ms.saturating_sub(time_ms) >= history_ms {
                        draft.state.compacted = draft.state.compacted.max(revision);
                        draft.write(row(time_ms), None);
                    }
                }
            }
            draft.raise_floor()
        })
    }

    /// Searches the snapshot for versions that ended below `floor`, from where the last search stopped.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn find_garbage(&self, floor: i64, from: Option<Bytes>) -> Result<Garbage, Failure> {
        self.search(&mut Purge::below(floor), from)
    }

    /// As [`Draft::find_garbage`], and adds the versions that holds keep to `purge`.
    ///
    /// # Errors
    /// If the rows cannot be read.
    #[doc(hidden)]
    pub fn search(&self, purge: &mut Purge, from: Option<Bytes>) -> Result<Garbage, Failure> {
        let table = keys::table(&self.name, Kind::Superseded);
        let span = KeyRange { start: from.unwrap_or(table.start), end: table.end };
        let mut cursor = self.rows.snapshot.uncached_cursor(Cf::Meta, &span);
        let (mut garbage, mut rows, mut bytes) = (Garbage::default(), 0, 0);
        let mut found = cursor.seek_to_first()?;
        while found && rows < SEARCH_ROWS_MAX && bytes < page_bytes() {
            let version = Version::decode(cursor.value())?;
            if version.ended < purge.floor + i64::from(mutant!("etcd-purges-too-much"))
                || (purge.is_defragmenting && is_unused(&version, purge.floor))
            {
                bytes += PAIR_OVERHEAD_BYTES + cursor.key().len();
                garbage.positions.extend(version.position);
                garbage.rows.push(Bytes::copy_from_slice(cursor.key()));
            } else if is_unused(&version, purge.compacted) {
                let key = keys::superseded_key(&self.name, cursor.key())?;
                let (index_bytes, data_bytes) = sizes(key.len(), &version);
                purge.held_bytes += if version.ended < purge.compacted { index_bytes } else { 0 };
                purge.unused_bytes += index_bytes + data_bytes;
            }
            (rows, found) = (rows + 1, cursor.next()?);
        }
        garbage.next = found.then(|| Bytes::copy_from_slice(cursor.key()));
        Ok(garbage)
    }

    /// Deletes superseded rows whose log rows are gone. `purged` is the floor of a purge that ends with them.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn forget(&mut self, rows: &[Bytes], purged: Option<i64>) -> Result<(), Stop> {
        self.atomically(|draft| {
            for row in rows {
                draft.count_row()?;
                let Some(version) = draft.get::<Version>(row)? else { continue };
                let key = keys::superseded_key(&draft.name, row)?;
                uncount(&mut draft.state, key.len(), &version);
                draft.write(row.clone(), None);
            }
            Ok(())
        })?;
        purged.into_iter().for_each(|floor| self.end_purge(Purge::below(floor)));
        Ok(())
    }

    /// Records a purge that has searched all versions, and whose garbage is forgotten.
    #[doc(hidden)]
    pub fn end_purge(&mut self, purge: Purge) {
        let Purge { floor, compacted, held_bytes, unused_bytes, is_defragmenting } = purge;
        let state = &mut self.state;
        state.unused_bytes = unused_bytes;
        state.is_defragmenting &= !is_defragmenting;
        // Only a later revision lets a purge remove these versions, so they must not prevent one.
        if compacted == state.revision {
            state.exempt_bytes = state.ended_bytes;
        } else if compacted != state.measured {
            state.exempt_bytes = 0;
        }
        state.purged = state.purged.max(floor);
        (state.measured, state.held_bytes) = (compacted, held_bytes);
    }
}

/// Subtracts a purged version from all sizes that count it.
fn uncount(state: &mut State, key_bytes: usize, version: &Version) {
    let (index_bytes, data_bytes) = sizes(key_bytes, version);
    for (is_counted, size, bytes) in [
        (true, &mut state.index_bytes, index_bytes),
        (true, &mut state.data_bytes, data_bytes),
        (version.ended < state.measured, &mut state.held_bytes, index_bytes),
        (version.ended == state.measured, &mut state.exempt_bytes, index_bytes),
        (version.ended == state.revision, &mut state.ended_bytes, index_bytes),
        (is_unused(version, state.measured), &mut state.unused_bytes, index_bytes + data_bytes),
    ] {
        if is_counted {
            *size = size.saturating_sub(bytes);
        }
    }
}
