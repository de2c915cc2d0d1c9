//! The status of a transaction, derived from its locks and its commit and rollback records.

use bytes::Bytes;
use cribwork_client::{Client, ClientError, TxnRecords};
use cribwork_proto::cribwork::txn::Trace;
use cribwork_proto::kvrpcpb::{LockInfo, Op};
use cribwork_types::{KeyRange, RangeId, Timestamp, tuple_text};
use serde::{Serialize, Serializer};

use super::escape::hex;
use super::keys::only_key;

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Running,
    /// Its locks have expired without a heartbeat, and have not been resolved yet.
    Waiting,
    Committed,
    RolledBack,
    Unknown,
}

/// A lock of a transaction.
#[derive(Debug, Serialize)]
pub struct LockRow<I> {
    /// Null if it is not UTF-8.
    pub key: Option<String>,
    /// The key in hexadecimal.
    pub key_hex: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_tuple: Option<String>,
    /// The key's range.
    pub range: I,
    /// The kind of write.
    pub kind: &'static str,
    /// The transaction's primary key.
    pub primary_hex: String,
    /// The time until it expires.
    pub ttl_left_ms: u64,
    for_update_ts: I,
    /// The lowest possible commit timestamp.
    pub min_commit_ts: I,
    /// True if it belongs to an async commit.
    pub async_commit: bool,
    /// Set only on the primary lock of an async commit.
    pub secondaries_hex: Vec<String>,
}

/// A commit or rollback record.
#[derive(Debug, Serialize)]
pub struct RecordRow<I> {
    /// Null if it is not UTF-8.
    pub key: Option<String>,
    /// The key in hexadecimal.
    #[serde(flatten, serialize_with = "hex_and_tuple")]
    pub key_hex: String,
    /// The key's range.
    pub range: I,
    /// The kind of write.
    pub kind: &'static str,
    /// For a rollback, the start timestamp.
    pub commit_ts: I,
}

/// Writes `key_hex`, and `key_tuple` if the key is a tuple. Programs build a [`RecordRow`] with a struct literal, so it
/// cannot gain a field.
fn hex_and_tuple<S: Serializer>(key_hex: &str, serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Key<'k> {
        key_hex: &'k str,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_tuple: Option<String>,
    }
    let key_tuple = hex::decode(key_hex).ok().and_then(|key| tuple_text::format(&key));
    Key { key_hex, key_tuple }.serialize(serializer)
}

/// The output of `txn show`.
#[derive(Debug, Serialize)]
pub struct TxnReport<I> {
    /// The start timestamp.
    pub start_ts: I,
    /// The time since it started.
    pub age_ms: u64,
    state: State,
    /// Its status in words.
    pub verdict: String,
    /// Null unless the transaction is committed.
    commit_ts: Option<I>,
    /// The number of locks.
    pub locked: u64,
    /// The number of commit records.
    pub committed: u64,
    /// The number of rollback records.
    pub rolled_back: u64,
    /// The first locks.
    pub locks: Vec<LockRow<I>>,
    /// The first records.
    pub records: Vec<RecordRow<I>>,
}

impl<I> TxnReport<I> {
    /// Withdraws a status that needs a complete search. Heartbeats extend only the primary lock, which may not have
    /// been reached.
    pub(crate) fn mark_incomplete(&mut self) {
        if matches!(self.state, State::Waiting | State::Unknown) {
            self.state = State::Unknown;
            self.verdict = "unknown: the search stopped before it had covered all keys".into();
        }
    }
}

/// The scan results: counts of all locks and records, and up to `limit` of each.
#[derive(Debug, Default)]
pub struct TxnScan {
    limit: usize,
    locks: Vec<(RangeId, LockInfo)>,
    records: Vec<(RangeId, Trace)>,
    locked: u64,
    committed: u64,
    rolled_back: u64,
    commit_ts: u64,
    /// The primary key, once any lock has named it, and the lock on that key.
    primary_key: Option<Bytes>,
    primary: Option<LockInfo>,
    /// The number of async commit locks, and the largest `min_commit_ts` of any lock.
    in_async_commit: u64,
    min_commit_ts: u64,
    /// The largest TTL of any lock, because heartbeats extend only the primary lock.
    ttl_ms: u64,
}

impl TxnScan {
    /// Starts a search that lists at most `limit` locks and as many records.
    pub fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Searches `key`, and then the primary key that its lock names, if that is in `readable`.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn search_from(
        &mut self,
        client: &Client,
        ts: Timestamp,
        key: Bytes,
        readable: &[KeyRange],
    ) -> Result<(), ClientError> {
        self.search(client, ts, &only_key(&key)).await?;
        let primary = self
            .primary_key
            .clone()
            .filter(|it| *it != key && readable.iter().any(|span| span.contains(it)));
        match primary {
            Some(primary) => self.search(client, ts, &only_key(&primary)).await,
            None => Ok(()),
        }
    }

    async fn search(
        &mut self,
        client: &Client,
        ts: Timestamp,
        keys: &KeyRange,
    ) -> Result<(), ClientError> {
        let mut walk = client.txn_records(ts, keys);
        while let Some(part) = walk.next().await? {
            self.add(part);
        }
        Ok(())
    }

    /// Adds what was found in part of a range.
    pub fn add(&mut self, part: TxnRecords) {
        for lock in part.locks {
            self.locked += 1;
            self.in_async_commit += u64::from(lock.use_async_commit);
            self.min_commit_ts = self.min_commit_ts.max(lock.min_commit_ts);
            self.ttl_ms = self.ttl_ms.max(lock.lock_ttl);
            self.primary_key = Some(lock.primary_lock.clone());
            if lock.key == lock.primary_lock {
                self.primary = Some(lock.clone());
            }
            if self.locks.len() < self.limit {
                self.locks.push((part.range, lock));
            }
        }
        for record in part.records {
            match record.op() {
                Op::Rollback => self.rolled_back += 1,
                _ => {
                    self.committed += 1;
                    self.commit_ts = record.commit_ts;
                }
            }
            if self.records.len() < self.limit {
                self.records.push((part.range, record));
            }
        }
    }

    /// The commit timestamp, if this is an async commit whose keys are all prewritten.
    fn committed_by_locks(&self) -> Option<u64> {
        let primary = self.primary.as_ref().filter(|lock| lock.use_async_commit)?;
        let all = primary.secondaries.len() as u64 + 1;
        (self.in_async_commit == all && self.locked == all).then_some(self.min_commit_ts)
    }

    /// Returns the status and a description. `now` must be a timestamp from after the scan.
    fn status(&self, ts: Timestamp, now: Timestamp, safe_point: Timestamp) -> (State, String) {
        let rest = match self.locked {
            0 => String::new(),
            count => format!("; {count} of its keys stay locked until they are next accessed"),
        };
        if self.committed > 0 {
            return (State::Committed, format!("committed at {}{rest}", self.commit_ts));
        }
        if self.rolled_back > 0 {
            return (State::RolledBack, format!("rolled back{rest}"));
        }
        if let Some(commit_ts) = self.committed_by_locks() {
            let why = "all its keys are prewritten for async commit";
            return (State::Committed, format!("committed at {commit_ts}: {why}"));
        }
        let end_ms = ts.physical_ms().saturating_add(self.ttl_ms);
        let now_ms = now.physical_ms();
        if self.locked > 0 && end_ms >= now_ms {
            let left = seconds(end_ms - now_ms);
            return (State::Running, format!("running: its locks are valid for at least {left}"));
        }
        if self.locked > 0 {
            let late = seconds(now_ms - end_ms);
            let why = "the next transaction to access its keys will resolve them";
            let verdict =
                format!("waiting for its client, but its locks expired {late} ago: {why}");
            return (State::Waiting, verdict);
        }
        let why = if ts > now {
            "this timestamp is in the future".to_owned()
        } else if ts <= safe_point {
            format!(
                "its records may have been garbage collected; the GC safe point is {safe_point}"
            )
        } else {
            "no locks or records found; it may be read-only, or may not have locked a key yet"
                .to_owned()
        };
        (State::Unknown, format!("unknown: {why}"))
    }

    /// Concludes the search. `now` must be a timestamp from after it.
    pub fn report<I: From<u64>>(
        self,
        ts: Timestamp,
        now: Timestamp,
        safe_point: Timestamp,
    ) -> TxnReport<I> {
        let (state, verdict) = self.status(ts, now, safe_point);
        let commit_ts = match self.committed {
            0 => self.committed_by_locks(),
            _ => Some(self.commit_ts),
        };
        let now_ms = now.physical_ms();
        let lock = |(range, lock): (RangeId, LockInfo)| LockRow {
            key: text(&lock.key),
            key_hex: hex(&lock.key),
            key_tuple: tuple_text::format(&lock.key),
            range: range.get().into(),
            kind: kind(lock.lock_type()),
            primary_hex: hex(&lock.primary_lock),
            ttl_left_ms: ts.physical_ms().saturating_add(lock.lock_ttl).saturating_sub(now_ms),
            for_update_ts: lock.lock_for_update_ts.into(),
            min_commit_ts: lock.min_commit_ts.into(),
            async_commit: lock.use_async_commit,
            secondaries_hex: lock.secondaries.iter().map(|key| hex(key)).collect(),
        };
        let record = |(range, record): (RangeId, Trace)| RecordRow {
            key: text(&record.key),
            key_hex: hex(&record.key),
            range: range.get().into(),
            kind: kind(record.op()),
            commit_ts: record.commit_ts.into(),
        };
        TxnReport {
            start_ts: ts.get().into(),
            age_ms: now_ms.saturating_sub(ts.physical_ms()),
            state,
            verdict,
            commit_ts: commit_ts.filter(|_| state == State::Committed).map(I::from),
            locked: self.locked,
            committed: self.committed,
            rolled_back: self.rolled_back,
            locks: self.locks.into_iter().map(lock).collect(),
            records: self.records.into_iter().map(record).collect(),
        }
    }
}

fn text(key: &Bytes) -> Option<String> {
    std::str::from_utf8(key).ok().map(str::to_owned)
}

fn kind(op: Op) -> &'static str {
    match op {
        Op::Put | Op::Insert => "put",
        Op::Del => "delete",
        Op::Lock | Op::SharedLock | Op::CheckNotExists => "lock",
        Op::PessimisticLock | Op::SharedPessimisticLock => "pessimistic",
        Op::Rollback => "rollback",
    }
}

/// Formats milliseconds as seconds.
pub fn seconds(ms: u64) -> String {
    format!("{:.1}s", ms as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::new(1_000, 0);

    fn lock(key: &'static str, change: impl FnOnce(&mut LockInfo)) -> LockInfo {
        let mut lock = LockInfo {
            primary_lock: "a".into(),
            lock_version: START.get(),
            key: key.into(),
            lock_ttl: 3_000,
            ..Default::default()
        };
        change(&mut lock);
        lock
    }

    fn record(key: &'static str, op: Op, commit_ts: Timestamp) -> Trace {
        Trace { key: key.into(), op: op.into(), commit_ts: commit_ts.get() }
    }

    #[test]
    fn a_record_has_a_tuple_notation_only_if_its_key_is_a_tuple() {
        let json = |key: &[u8]| {
            let row =
                RecordRow { key: None, key_hex: hex(key), range: 7, kind: "put", commit_ts: 9 };
            serde_json::to_string(&row).expect("a row is valid JSON")
        };
        assert_eq!(
            json(b"\x02a\x00"),
            r#"{"key":null,"key_hex":"026100","key_tuple":"(\"a\",)","range":7,"kind":"put","commit_ts":9}"#
        );
        assert_eq!(
            json(b"a"),
            r#"{"key":null,"key_hex":"61","range":7,"kind":"put","commit_ts":9}"#
        );
    }

    fn found(locks: Vec<LockInfo>, records: Vec<Trace>) -> TxnScan {
        let mut found = TxnScan { limit: 1, ..TxnScan::default() };
        found.add(TxnRecords { range: RangeId(7), locks, records });
        found
    }

    #[test]
    fn verdicts() {
        let at = |now_ms, found: TxnScan| {
            let report =
                found.report::<u64>(START, Timestamp::new(now_ms, 0), Timestamp::new(500, 0));
            (report.state, report.commit_ts, report.verdict)
        };
        let in_async = |lock: &mut LockInfo| {
            lock.use_async_commit = true;
            lock.min_commit_ts = START.get() + lock.key.len() as u64;
            if lock.key == "a" {
                lock.secondaries = vec!["bb".into()];
            }
        };
        let commit_ts = START.next();
        let put = record("a", Op::Put, commit_ts);
        let rollback = record("a", Op::Rollback, START);
        let plain = || lock("bb", |_| {});
        let never_expires = |lock: &mut LockInfo| lock.lock_ttl = u64::MAX;
        for (now_ms, locks, records, state, committed, words) in [
            (2_000, vec![plain()], vec![], State::Running, None, "for at least 2.0s"),
            (5_000, vec![plain()], vec![], State::Waiting, None, "expired 1.0s ago"),
            (5_000, vec![lock("bb", never_expires)], vec![], State::Running, None, "running"),
            (5_000, vec![plain()], vec![put], State::Committed, Some(1), "1 of its keys"),
            (2_000, vec![], vec![rollback], State::RolledBack, None, "rolled back"),
            (
                2_000,
                vec![lock("a", in_async), lock("bb", in_async)],
                vec![],
                State::Committed,
                Some(2),
                "async commit",
            ),
            (2_000, vec![lock("a", in_async)], vec![], State::Running, None, "running"),
            (2_000, vec![], vec![], State::Unknown, None, "no locks or records"),
            (999, vec![], vec![], State::Unknown, None, "in the future"),
        ] {
            let (is, at, verdict) = at(now_ms, found(locks, records));
            let committed = committed.map(|after| START.get() + after);
            assert_eq!((is, at), (state, committed), "{verdict}");
            assert!(verdict.contains(words), "{verdict}");
        }
        let (now, safe_point) = (Timestamp::new(9_000, 0), Timestamp::new(1_000, 5));
        let (state, verdict) = TxnScan::default().status(START, now, safe_point);
        assert!(state == State::Unknown && verdict.contains("garbage"), "{verdict}");
    }

    #[test]
    fn everything_is_counted_and_a_part_is_listed() {
        let locks = vec![lock("a", |_| {}), lock("bb", |_| {})];
        let found = found(locks, vec![record("c", Op::Del, Timestamp(9))]);
        let report = found.report::<u64>(START, Timestamp::new(1_500, 0), Timestamp::ZERO);
        assert_eq!(
            serde_json::to_string(&report).unwrap(),
            r#"{"start_ts":262144000,"age_ms":500,"state":"committed","verdict":"committed at 9; 2 of its keys stay locked until they are next accessed","commit_ts":9,"locked":2,"committed":1,"rolled_back":0,"locks":[{"key":"a","key_hex":"61","range":7,"kind":"put","primary_hex":"61","ttl_left_ms":2500,"for_update_ts":0,"min_commit_ts":0,"async_commit":false,"secondaries_hex":[]}],"records":[{"key":"c","key_hex":"63","range":7,"kind":"delete","commit_ts":9}]}"#
        );
    }
}
