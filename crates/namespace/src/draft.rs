//! [`Draft`]: a namespace as of one snapshot and the requests evaluated since.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{EngineError, EngineSnapshot};
use cribwork_proto::etcd::cribwork::relay::ValueRef;
use cribwork_types::namespace::Name;
use cribwork_types::{Cf, KeyRange, Mutation, mutant};
use prost::Message;

use crate::keys::{self, Kind};
use crate::limits::PAIR_OVERHEAD_BYTES;
use crate::rows::{Rows, Scan};
use crate::{Change, Failure, FailureKind, Position, State, Version};

/// What the row of a lease takes, and that of the state.
const LEASE_BYTES: u64 = 64;
const STATE_BYTES: u64 = 128;
/// A reply asks its budget whenever it has grown by this much.
const CHARGE_STEP_BYTES: usize = 16 << 10;
/// An evaluation checks whether it is still wanted after this many rows.
const PAGE_ROWS: usize = 1024;

/// Grants the memory of a reply while it is built.
#[doc(hidden)]
pub trait ReplyBudget: Send + Sync {
    /// The evaluation is about to hold `bytes`, and its reply lacks values of `missing` bytes.
    ///
    /// # Errors
    /// The failure of the request, which then changes nothing.
    fn grow(&self, bytes: usize, missing: usize) -> Result<(), Failure>;
}

/// Fails if an evaluation must stop.
type StopCheck = Box<dyn Fn() -> Result<(), Failure> + Send>;

/// What an evaluation depends on, besides rows and the request.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The cluster's id.
    pub cluster: u64,
    /// The head ends within the namespace's log.
    pub has_segments: bool,
    /// The cluster's time, in Unix milliseconds.
    pub now_ms: u64,
    /// The range's stores have no space for new data.
    pub is_disk_full: bool,
    /// Puts and grants are refused while the index is larger.
    pub index_bytes_max: u64,
    /// Maximum size of a reply with its values.
    pub reply_bytes_max: usize,
}

/// What a request brings to its evaluation.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// Values from other ranges, by the sequence numbers of their positions.
    pub fetched: BTreeMap<u64, Bytes>,
    /// If set, the request may use only leases whose keys are all in these intervals.
    pub lease_keys: Option<Vec<KeyRange>>,
    /// The count of a `Range`, if an earlier page has shown it.
    pub count: Option<i64>,
}

/// What a request did to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEvent {
    /// It was granted or kept alive, and has no checkpoint.
    Renewed {
        /// The lease.
        id: i64,
        /// Its time to live, in seconds.
        ttl: i64,
    },
    /// It has ended, but some of its keys are left. It must be revoked again.
    Draining(i64),
    /// It was revoked, or has expired.
    Ended(i64),
}

/// Why an evaluation has ended without a result. It has then changed nothing.
#[derive(Debug, PartialEq, Eq)]
pub enum Stop {
    /// The request has failed.
    Failed(Failure),
    /// It depends on these values, which are not in the snapshot. Fetch them, and evaluate it again.
    Needs(Vec<Position>),
    /// It scans more rows than [`Draft::limit_rows`] allows.
    TooLong,
}

impl<E: Into<Failure>> From<E> for Stop {
    fn from(error: E) -> Self {
        Stop::Failed(error.into())
    }
}

/// The pairs of one request's reply.
#[derive(Default)]
pub(crate) struct ReplyPairs {
    count: u32,
    /// Their size without values, and that of the values.
    bytes: usize,
    missing_bytes: usize,
    /// The size for which the budget was last asked.
    charged: Cell<usize>,
    pub(crate) missing: Vec<ValueRef>,
}

/// A namespace as of one snapshot of its head, and the requests that were evaluated on it.
pub struct Draft {
    pub(crate) name: Name,
    pub(crate) conditions: Conditions,
    pub(crate) rows: Rows,
    /// The state in the snapshot.
    pub(crate) stored: State,
    pub(crate) state: State,
    /// The writes of `changes`, which may be spread over several Raft entries.
    pub(crate) change_writes: Vec<Mutation>,
    /// How many of the last of them `rows` does not show yet.
    unindexed: usize,
    pub(crate) may_pack: bool,
    /// All other writes.
    pub(crate) other_writes: Vec<Mutation>,
    pub(crate) written_bytes: usize,
    pub(crate) changes: Vec<Change>,
    pub(crate) lease_events: Vec<LeaseEvent>,
    pub(crate) reply: ReplyPairs,
    /// The request in progress has changed a key.
    pub(crate) has_changed: bool,
    /// The size of the values that its puts with `ignore_value` write again.
    pub(crate) rewritten_bytes: usize,
    /// The read cost of the requests before it.
    pub(crate) earlier_cost: usize,
    rows_left: Cell<usize>,
    budget: Option<Arc<dyn ReplyBudget>>,
    stop_check: Option<StopCheck>,
}

/// The part of the index that the quota counts.
#[doc(hidden)]
pub fn counted_bytes(state: &State) -> u64 {
    let held_bytes = if mutant!("etcd-quota-counts-holds") { 0 } else { state.held_bytes };
    state.index_bytes.saturating_sub(state.exempt_bytes + held_bytes)
}

/// The size of all that the namespace stores, before compression and replication.
#[doc(hidden)]
pub fn stored_bytes(state: &State) -> u64 {
    STATE_BYTES + state.leases * LEASE_BYTES + state.index_bytes + state.data_bytes
}

/// As [`stored_bytes`], without the versions that are compacted but not yet removed.
#[doc(hidden)]
pub fn used_bytes(state: &State) -> u64 {
    stored_bytes(state) - state.unused_bytes.min(state.index_bytes + state.data_bytes)
}

impl Draft {
    /// Opens the namespace in a snapshot of its head.
    ///
    /// # Errors
    /// If its state cannot be read.
    pub fn open(
        name: &Name,
        snapshot: Arc<dyn EngineSnapshot>,
        conditions: Conditions,
    ) -> Result<Self, Failure> {
        let mut state = stored_state(name, &*snapshot)?;
        let rows = Rows::new(snapshot);
        if state.cluster == 0 {
            state.cluster = conditions.cluster;
        }
        Ok(Self {
            name: name.clone(),
            conditions,
            rows,
            stored: state.clone(),
            state,
            change_writes: Vec::new(),
            unindexed: 0,
            may_pack: false,
            other_writes: Vec::new(),
            written_bytes: 0,
            changes: Vec::new(),
            lease_events: Vec::new(),
            reply: ReplyPairs::default(),
            has_changed: false,
            rewritten_bytes: 0,
            earlier_cost: 0,
            rows_left: Cell::new(usize::MAX),
            budget: None,
            stop_check: None,
        })
    }

    /// The state after the requests so far.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The size of the rows that they write.
    pub fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    /// The rows that they have scanned, plus the KiB of values that they have read. Failed requests count too.
    pub fn read_cost(&self) -> usize {
        self.rows.cost.get()
    }

    /// True if puts and grants are refused for lack of space.
    pub fn is_full(&self) -> bool {
        self.conditions.is_disk_full || counted_bytes(&self.state) > self.conditions.index_bytes_max
    }

    /// Limits the rows that further requests may scan together.
    pub fn limit_rows(&mut self, rows: usize) {
        self.rows_left.set(rows);
    }

    /// Charges the replies of further requests to `budget`.
    #[doc(hidden)]
    pub fn charge_to(&mut self, budget: Option<Arc<dyn ReplyBudget>>) {
        self.budget = budget;
    }

    /// Calls `check` between pages of scanned rows. If it fails, so does the request in progress.
    #[doc(hidden)]
    pub fn stop_on(&mut self, check: impl Fn() -> Result<(), Failure> + Send + 'static) {
        self.stop_check = Some(Box::new(check));
    }

    /// Runs one request. If it changes a key, it takes one revision. If it fails, it changes nothing.
    pub(crate) fn atomically<T>(
        &mut self,
        request: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        self.index_writes()?;
        self.rows.keep();
        let (state, written_bytes) = (self.state.clone(), self.written_bytes);
        let (change_writes, other_writes) = (self.change_writes.len(), self.other_writes.len());
        let (changes, lease_events) = (self.changes.len(), self.lease_events.len());
        self.reply = ReplyPairs::default();
        self.earlier_cost = self.read_cost();
        let result = request(self);
        if result.is_ok() {
            self.state.revision = self.revision();
        } else {
            (self.state, self.written_bytes) = (state, written_bytes);
            self.change_writes.truncate(change_writes);
            self.unindexed = 0;
            self.other_writes.truncate(other_writes);
            self.changes.truncate(changes);
            self.lease_events.truncate(lease_events);
            self.rows.undo();
        }
        (self.has_changed, self.rewritten_bytes) = (false, 0);
        result
    }

    /// Continues at `revision` without any history, so that all watchers must list their keys again.
    pub(crate) fn skip_to(&mut self, revision: i64) {
        let state = &mut self.state;
        (state.revision, state.compacted, state.floor) = (revision, revision, revision);
        (state.time_ms, state.ended_bytes) = (state.time_ms.max(self.conditions.now_ms), 0);
    }

    /// The revision that the request in progress sees.
    pub(crate) fn revision(&self) -> i64 {
        self.state.revision + i64::from(self.has_changed)
    }

    pub(crate) fn get<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, Failure> {
        Ok(self.rows.get(key)?.map(M::decode).transpose()?)
    }

    /// Counts one scanned row.
    pub(crate) fn count_row(&self) -> Result<(), Stop> {
        let left = self.rows_left.get().checked_sub(1).ok_or(Stop::TooLong)?;
        self.rows_left.set(left);
        match &self.stop_check {
            Some(check) if left.is_multiple_of(PAGE_ROWS) => check().map_err(Stop::Failed),
            _ => Ok(()),
        }
    }

    pub(crate) fn scan(&self, span: KeyRange) -> Result<Scan<'_>, EngineError> {
        self.rows.scan(span)
    }

    /// Passes the rows of `span` to `visit`, until it returns false.
    pub(crate) fn each_row(
        &self,
        span: KeyRange,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Stop>,
    ) -> Result<(), Stop> {
        let mut scan = self.scan(span)?;
        while let Some((key, value)) = scan.row() {
            self.count_row()?;
            if !visit(key, value)? {
                break;
            }
            scan.advance()?;
        }
        Ok(())
    }

    fn mutation(&mut self, key: Bytes, value: Option<Bytes>) -> Mutation {
        self.rows.set(key.clone(), value.clone());
        let mutation = match value {
            Some(value) => Mutation::Put { cf: Cf::Meta, key, value },
            None => Mutation::Delete { cf: Cf::Meta, key },
        };
        self.written_bytes += mutation.size_bytes();
        mutation
    }

    /// Sets or deletes a row as a part of a change.
    pub(crate) fn write_for_change(&mut self, key: Bytes, value: Option<Bytes>) {
        let mutation = self.mutation(key, value);
        self.change_writes.push(mutation);
    }

    /// Adds a write to a change, which reads see only after [`Draft::index_writes`]. A large deletion usually ends its
    /// batch, so nothing reads its rows.
    pub(crate) fn write_unindexed(&mut self, mutation: Mutation) {
        self.written_bytes += mutation.size_bytes();
        self.change_writes.push(mutation);
        self.unindexed += 1;
    }

    /// Runs before each request, and before each operation of a transaction.
    pub(crate) fn index_writes(&mut self) -> Result<(), EngineError> {
        while self.unindexed > 0 {
            if !mutant!("etcd-packed-unseen") {
                self.rows.apply(&self.change_writes[self.change_writes.len() - self.unindexed])?;
            }
            self.unindexed -= 1;
        }
        Ok(())
    }

    /// Sets or deletes any other row.
    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        let mutation = self.mutation(key, value);
        self.other_writes.push(mutation);
    }

    /// Refuses a list of this size, for the reply or for a comparison, if it is too large or the budget has no room.
    pub(crate) fn check_reply_size(&self, bytes: usize) -> Result<(), Stop> {
        self.check_pairs_size(bytes, 0)
    }

    /// The same for pairs that will join the reply with values of `missing` bytes.
    pub(crate) fn check_pairs_size(&self, bytes: usize, missing: usize) -> Result<(), Stop> {
        self.check_reply_limit(bytes + missing)?;
        self.charge(bytes, missing)
    }

    /// Asks the budget for the reply so far, and this much more.
    fn charge(&self, bytes: usize, missing: usize) -> Result<(), Stop> {
        let (bytes, missing) = (self.reply.bytes + bytes, self.reply.missing_bytes + missing);
        if let Some(budget) = &self.budget
            && bytes + missing > self.reply.charged.get() + CHARGE_STEP_BYTES
        {
            budget.grow(bytes, missing)?;
            self.reply.charged.set(bytes + missing);
        }
        Ok(())
    }

    fn check_reply_limit(&self, bytes: usize) -> Result<(), Stop> {
        let max = self.conditions.reply_bytes_max;
        if bytes <= max {
            return Ok(());
        }
        let why = format!("the response would exceed {max} bytes: ask for fewer keys at a time");
        Err(Failure::new(FailureKind::OverLimit, why).into())
    }

    /// Counts the next pair of the reply, and notes where its value is if that is wanted.
    pub(crate) fn add_to_reply(
        &mut self,
        key: &[u8],
        version: &Version,
        with_value: bool,
    ) -> Result<(), Stop> {
        let bytes = if with_value { version.value_bytes } else { 0 };
        if bytes > 0 {
            let (pair, position) = (self.reply.count, version.position);
            self.reply.missing.push(ValueRef { pair, position, bytes });
        }
        self.reply.count += 1;
        self.reply.bytes += PAIR_OVERHEAD_BYTES + key.len();
        self.reply.missing_bytes += bytes as usize;
        self.check_reply_limit(self.reply.bytes + self.reply.missing_bytes)?;
        self.charge(0, 0)
    }
}

/// The state of a namespace in a snapshot of its head.
///
/// # Errors
/// If it cannot be read.
#[doc(hidden)]
pub fn stored_state(name: &Name, snapshot: &dyn EngineSnapshot) -> Result<State, Failure> {
    Ok(match snapshot.get(Cf::Meta, &keys::row(name, Kind::State, b""))? {
        Some(row) => State::decode(row)?,
        None => State { revision: 1, compacted: -1, ..State::default() },
    })
}

pub(crate) fn encoded(row: &impl Message) -> Option<Bytes> {
    Some(row.encode_to_vec().into())
}
