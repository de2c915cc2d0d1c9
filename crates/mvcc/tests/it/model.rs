//! Random histories checked against the definition of snapshot isolation. A committed transaction's writes appear
//! atomically at its commit timestamp. A read at `ts` sees the commits at or below `ts`, whenever it runs. Two
//! concurrent transactions never both write one key; a pessimistic transaction starts on each key when it locks it, and
//! reads the newest value there.
//!
//! Some transactions use async commit or 1PC. Commands run serially here; keeping readers away from in-flight commits
//! is the server's job.
//!
//! Some transactions refresh their reads. A refresh must succeed exactly if no other transaction, including those
//! running at the time, ever commits a put or delete in the interval.
//!
//! Transactions may stop at any step (a crashed client), readers resolve their locks, and old requests may be
//! redelivered at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::{
    Assertion, AssertionLevel, CheckTxnStatusParams, CommitMode, ConflictReason, Find, KeyCheck,
    KeyError, KeySpan, LockInfo, MvccError, PessimisticLockParams, PrewriteMutation, PrewriteOp,
    PrewriteOutcome, PrewriteParams, ReadItem, ReadOptions, ReadSpan, Reader, RefreshParams,
    ResolveParams, ScanOptions, SecondariesStatus, StatusAction, TxnStatus, check_secondary_locks,
    check_txn_status, commit, pessimistic_lock, pessimistic_rollback, prewrite, refresh,
    resolve_locks, rollback, scan_locks,
};
use cribwork_types::{KeyRange, Timestamp, WriteBatch};
use proptest::prelude::*;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const LONG_VALUE_BYTES: usize = 300;

/// One event. The first `usize` selects a transaction; see [`World::pick`].
#[derive(Clone, Debug)]
enum Step {
    Begin {
        writes: BTreeMap<usize, Op>,
        pushable: bool,
        pessimistic: bool,
        ending: Ending,
    },
    /// Takes a pessimistic lock on a key that the transaction will write, starting with its primary. On a conflict it
    /// rolls back the lock's owner or gives up.
    Lock(usize, usize, bool),
    /// Releases a pessimistic lock on a key that the transaction still intends to write.
    LetGo(usize, usize),
    /// Resolves a lock that was encountered earlier.
    ResolveLate(usize),
    PrewriteKey(usize, usize),
    Prewrite(usize),
    TakeCommitTs(usize),
    CommitPrimary(usize),
    CommitSecondary(usize, usize),
    Rollback(usize),
    /// Runs all remaining steps of a commit.
    Finish(usize),
    /// A reader that never waits: it rolls back any live transaction that it cannot push.
    Read {
        kill: bool,
        back: u64,
    },
    /// Refreshes a span that the transaction read some time ago, handling locks like that reader.
    Refresh {
        txn: usize,
        keys: (usize, usize),
        ago: u64,
        back: u64,
        kill: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Op {
    Put,
    PutLong,
    Delete,
    Lock,
}

/// The commit protocol.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Client,
    LastPrewrite,
    OnlyPrewrite,
}

#[derive(Clone, Debug)]
struct Txn {
    start_ts: Timestamp,
    writes: BTreeMap<usize, Op>,
    pushable: bool,
    pessimistic: bool,
    ending: Ending,
    /// The lowest commit timestamp that its prewrites allow.
    min_commit_ts: Timestamp,
    /// For each locked key, the timestamp after which no other transaction may have written it.
    held: BTreeMap<usize, Timestamp>,
    release_lock: BTreeSet<usize>,
    prewritten: BTreeSet<usize>,
    commit_ts: Option<Timestamp>,
    committed: Option<Timestamp>,
    rolled_back: bool,
}

impl Txn {
    fn primary(&self) -> Bytes {
        Bytes::from(KEYS[*self.writes.keys().next().unwrap()])
    }

    fn value(&self, key: usize) -> Option<Bytes> {
        match self.writes[&key] {
            Op::Put => Some(Bytes::from(format!("{}", self.start_ts))),
            Op::PutLong => {
                let unit = format!("{}.", self.start_ts);
                Some(Bytes::from(unit.repeat(LONG_VALUE_BYTES / unit.len() + 1)))
            }
            Op::Delete | Op::Lock => None,
        }
    }

    /// The timestamp after which the transaction assumes that no other has written the key.
    fn since(&self, key: usize) -> Timestamp {
        self.held.get(&key).map_or(self.start_ts, |as_of| as_of.next())
    }

    fn lock_params(&self, key: usize, for_update_ts: Timestamp) -> PessimisticLockParams {
        PessimisticLockParams {
            keys: vec![(Bytes::from(KEYS[key]), false)],
            primary: self.primary(),
            start_ts: self.start_ts,
            for_update_ts,
            lock_ttl_ms: 1,
            min_commit_ts: if self.pushable { for_update_ts.next() } else { Timestamp::ZERO },
            find: Find::Values,
            value_bytes_max: usize::MAX,
            only_if_exists: false,
            with_conflict: false,
        }
    }

    /// `read` is the highest timestamp read so far.
    fn prewrite_params(&self, keys: &[usize], read: Timestamp) -> PrewriteParams {
        let mutation = |key: &usize| PrewriteMutation {
            op: match self.writes[key] {
                Op::Put | Op::PutLong => PrewriteOp::Put,
                Op::Delete => PrewriteOp::Delete,
                Op::Lock => PrewriteOp::Lock,
            },
            key: Bytes::from(KEYS[*key]),
            value: self.value(*key).unwrap_or_default(),
            assertion: Assertion::None,
            check: match self.pessimistic {
                true => KeyCheck::Locked(None),
                false => KeyCheck::SinceStart,
            },
        };
        PrewriteParams {
            mutations: keys.iter().map(mutation).collect(),
            primary: self.primary(),
            start_ts: self.start_ts,
            for_update_ts: self.held.values().max().copied().unwrap_or_default(),
            lock_ttl_ms: 1,
            txn_size: self.writes.len() as u64,
            min_commit_ts: match self.ending {
                Ending::Client if self.pushable => self.start_ts.next(),
                Ending::Client => Timestamp::ZERO,
                Ending::LastPrewrite | Ending::OnlyPrewrite => read.max(self.start_ts).next(),
            },
            mode: match self.ending {
                Ending::Client => CommitMode::TwoPhase,
                Ending::LastPrewrite => CommitMode::Async {
                    secondaries: self.writes.keys().skip(1).map(|key| KEYS[*key].into()).collect(),
                },
                Ending::OnlyPrewrite => CommitMode::OnePhase,
            },
            assertion_level: AssertionLevel::Off,
            skip_constraint_check: false,
        }
    }
}

/// The result of a refresh.
#[derive(Debug)]
struct Refreshed {
    start_ts: Timestamp,
    from: Timestamp,
    to: Timestamp,
    keys: RangeInclusive<usize>,
    changed: bool,
}

#[derive(Default)]
struct World {
    view: MemoryView,
    last_ts: u64,
    txns: Vec<Txn>,
    /// Snapshot, and what was seen of every key.
    reads: Vec<(Timestamp, BTreeMap<Bytes, Bytes>)>,
    refreshes: Vec<Refreshed>,
    /// Locks that blocked some operation.
    met: Vec<LockInfo>,
    /// The newest snapshot that was read.
    max_ts: Timestamp,
}

impl World {
    fn tso(&mut self) -> Timestamp {
        self.last_ts += 1;
        Timestamp(self.last_ts)
    }

    /// Applies what `evaluate` returns, twice: the second time must change nothing.
    fn run<T>(
        &mut self,
        evaluate: impl Fn(&MemoryView) -> Result<(WriteBatch, T), MvccError>,
    ) -> Result<T, KeyError> {
        let (batch, answer) = match evaluate(&self.view) {
            Ok(done) => done,
            Err(MvccError::Key(error)) => return Err(*error),
            Err(error) => panic!("{error}"),
        };
        self.view.apply(&batch);
        let once = self.view.clone();
        let (again, _) = evaluate(&self.view).expect("a repeat succeeds");
        self.view.apply(&again);
        assert!(self.view == once, "a repeat changed something");
        Ok(answer)
    }

    /// Usually picks one of the latest transactions, so that they run concurrently.
    fn pick(&self, number: usize) -> usize {
        let count = self.txns.len();
        match number {
            0..48 => count - 1 - number % count.min(3),
            _ => number % count,
        }
    }

    fn step(&mut self, step: &Step) {
        let count = self.txns.len();
        match step {
            Step::Begin { writes, pushable, pessimistic, ending } => {
                let (writes, pushable, start_ts) = (writes.clone(), *pushable, self.tso());
                self.txns.push(Txn {
                    start_ts,
                    writes,
                    pushable,
                    pessimistic: *pessimistic,
                    ending: *ending,
                    min_commit_ts: Timestamp::ZERO,
                    held: BTreeMap::new(),
                    release_lock: BTreeSet::new(),
                    prewritten: BTreeSet::new(),
                    commit_ts: None,
                    committed: None,
                    rolled_back: false,
                });
            }
            Step::Read { kill, back } => {
                let ts = Timestamp(self.last_ts.saturating_sub(*back));
                self.read(ts, *kill);
            }
            _ if count == 0 => {}
            Step::Refresh { txn, keys: (first, last), ago, back, kill } => {
                let start_ts = self.txns[self.pick(*txn)].start_ts;
                let to = Timestamp(self.last_ts.saturating_sub(*ago));
                let from = Timestamp(to.get().saturating_sub(*back));
                let (keys, changed) = (*first.min(last)..=*first.max(last), false);
                self.refresh(Refreshed { start_ts, from, to, keys, changed }, *kill);
            }
            Step::ResolveLate(lock) => {
                if !self.met.is_empty() {
                    let info = self.met[lock % self.met.len()].clone();
                    self.resolve(&info, Timestamp::ZERO, true);
                }
            }
            Step::Lock(txn, key, kill) => self.lock(self.pick(*txn), *key, *kill),
            Step::LetGo(txn, key) => self.release_lock(self.pick(*txn), *key),
            Step::PrewriteKey(txn, key) => {
                let txn = self.pick(*txn);
                let keys = self.keys(txn);
                self.prewrite(txn, &[keys[key % keys.len()]]);
            }
            Step::Prewrite(txn) => self.prewrite(self.pick(*txn), &self.keys(self.pick(*txn))),
            Step::TakeCommitTs(txn) => self.take_commit_ts(self.pick(*txn)),
            Step::CommitPrimary(txn) => self.commit_primary(self.pick(*txn)),
            Step::CommitSecondary(txn, key) => self.commit_secondary(self.pick(*txn), *key),
            Step::Rollback(txn) => self.rollback(self.pick(*txn)),
            Step::Finish(txn) => {
                let txn = self.pick(*txn);
                let keys = self.keys(txn);
                let missing = |key: &usize| !self.txns[txn].held.contains_key(key);
                let missing: Vec<usize> =
                    (0..keys.len()).filter(|at| missing(&keys[*at])).collect();
                missing.into_iter().for_each(|at| self.lock(txn, at, false));
                self.prewrite(txn, &keys);
                self.take_commit_ts(txn);
                self.commit_primary(txn);
                (0..keys.len()).for_each(|at| self.commit_secondary(txn, at));
            }
        }
    }

    /// What a transaction writes, its primary first.
    fn keys(&self, txn: usize) -> Vec<usize> {
        self.txns[txn].writes.keys().copied().collect()
    }

    fn take_commit_ts(&mut self, txn: usize) {
        let ready = self.txns[txn].prewritten.len() == self.txns[txn].writes.len();
        if ready && self.txns[txn].ending == Ending::Client {
            self.txns[txn].commit_ts = Some(self.tso());
        }
    }

    fn prewrite(&mut self, txn: usize, keys: &[usize]) {
        let state = self.txns[txn].clone();
        // The client locks all that it writes before it begins to commit.
        if state.pessimistic && state.held.len() < state.writes.len() {
            return;
        }
        let keys = match state.ending {
            Ending::OnlyPrewrite => &state.writes.keys().copied().collect::<Vec<_>>(),
            Ending::Client | Ending::LastPrewrite => keys,
        };
        let params = state.prewrite_params(keys, self.max_ts);
        let outcome = match prewrite(&self.view, &params).unwrap() {
            PrewriteOutcome::Refused(errors) => {
                assert!(!errors.is_empty());
                errors.iter().for_each(|error| self.justify(&state, error));
                return;
            }
            PrewriteOutcome::Done { committed, min_commit_ts, .. } => {
                self.run(|view| match prewrite(view, &params)? {
                    PrewriteOutcome::Done { batch, .. } => Ok((batch, (committed, min_commit_ts))),
                    PrewriteOutcome::Refused(errors) => panic!("{errors:?}"),
                })
            }
        };
        let (committed, min_commit_ts) = outcome.unwrap();
        let txn = &mut self.txns[txn];
        txn.prewritten.extend(keys);
        txn.min_commit_ts = txn.min_commit_ts.max(min_commit_ts);
        match (committed, txn.ending) {
            (Some(commit_ts), Ending::OnlyPrewrite) if txn.committed.is_none() => {
                assert!(commit_ts > self.max_ts, "committed below an earlier read");
                txn.committed = Some(commit_ts);
            }
            (Some(commit_ts), _) => assert_eq!(txn.committed, Some(commit_ts)),
            (None, Ending::LastPrewrite) if txn.prewritten.len() == txn.writes.len() => {
                assert!(txn.committed.is_none_or(|before| before == txn.min_commit_ts));
                txn.committed = Some(txn.min_commit_ts);
            }
            (None, _) => {}
        }
        assert!(txn.committed.is_none() || !txn.rolled_back, "committed after a rollback");
    }

    fn lock(&mut self, txn: usize, key: usize, kill: bool) {
        let state = self.txns[txn].clone();
        let keys: Vec<usize> = state.writes.keys().copied().collect();
        let key = if state.held.is_empty() { keys[0] } else { keys[key % keys.len()] };
        if !state.pessimistic || !state.prewritten.is_empty() {
            return;
        }
        let params = state.lock_params(key, self.tso());
        self.max_ts = self.max_ts.max(params.for_update_ts);
        let result = self.run(|view| {
            let outcome = pessimistic_lock(view, &params)?;
            Ok((outcome.batch, outcome.keys))
        });
        match result {
            Ok(rows) => {
                let newest = self.snapshot(Timestamp::MAX);
                assert_eq!(rows[0].value.as_ref(), newest.get(KEYS[key].as_bytes()));
                let released = self.txns[txn].release_lock.remove(&key);
                let since = self.txns[txn].held.entry(key).or_insert(params.for_update_ts);
                *since = if released { params.for_update_ts } else { *since };
            }
            Err(KeyError::Locked(info)) => {
                self.met.push((*info).clone());
                if kill {
                    self.resolve(&info, Timestamp::ZERO, true);
                }
            }
            Err(KeyError::Abort(_)) => assert!(state.rolled_back),
            Err(other) => panic!("{other}"),
        }
    }

    fn release_lock(&mut self, txn: usize, key: usize) {
        let state = self.txns[txn].clone();
        let Some((key, _)) = state.held.iter().nth(key % 4).filter(|_| state.prewritten.is_empty())
        else {
            return;
        };
        // The primary's lock represents the transaction, so it is kept.
        if Some(key) != state.writes.keys().next() {
            let keys = [Bytes::from(KEYS[*key])];
            self.run(|view| {
                Ok((pessimistic_rollback(view, &keys, state.start_ts, Timestamp::MAX)?, ()))
            })
            .unwrap();
            self.txns[txn].release_lock.insert(*key);
        }
    }

    /// Checks that the reason for a rejected prewrite is true.
    fn justify(&self, txn: &Txn, error: &KeyError) {
        match error {
            KeyError::Locked(info) => assert_ne!(info.lock_version, txn.start_ts),
            KeyError::Conflict(conflict) if conflict.reason == ConflictReason::SelfRolledBack => {
                assert!(txn.rolled_back && txn.committed.is_none());
            }
            KeyError::Conflict(conflict) => {
                let winner = self.txns.iter().find(|other| other.start_ts == conflict.conflict_ts);
                let winner = winner.expect("the winner exists");
                assert_eq!(winner.committed, Some(conflict.conflict_commit_ts));
                assert!(conflict.conflict_commit_ts >= txn.start_ts);
                assert!(winner.writes.keys().any(|key| KEYS[*key] == conflict.key));
            }
            KeyError::PessimisticLockNotFound { .. } => {
                assert!(txn.rolled_back || !txn.release_lock.is_empty());
            }
            other => panic!("{other}"),
        }
    }

    fn commit_primary(&mut self, txn: usize) {
        let state = self.txns[txn].clone();
        let Some(commit_ts) = state.commit_ts else {
            return;
        };
        let keys = [state.primary()];
        let result = self.run(|view| {
            let outcome = commit(view, &keys, state.start_ts, commit_ts)?;
            Ok((outcome.batch, (outcome.commit_ts, outcome.decides)))
        });
        match result {
            Ok((at, decides)) => {
                assert_eq!(decides, state.committed.is_none(), "a repeat decides nothing");
                assert!(!state.rolled_back, "committed after a rollback");
                assert!(state.committed.is_none_or(|before| before == at), "committed twice");
                self.txns[txn].committed = Some(at);
            }
            Err(KeyError::CommitTsExpired { min_commit_ts, .. }) => {
                assert!(state.pushable && min_commit_ts > commit_ts);
                let fresh = self.tso();
                assert!(fresh >= min_commit_ts, "raised above every snapshot");
                self.txns[txn].commit_ts = Some(fresh);
            }
            Err(KeyError::TxnLockNotFound { .. }) => assert!(state.rolled_back),
            Err(other) => panic!("{other}"),
        }
    }

    fn commit_secondary(&mut self, txn: usize, key: usize) {
        let state = self.txns[txn].clone();
        let Some(commit_ts) = state.committed else {
            return;
        };
        let keys: Vec<usize> = state.writes.keys().copied().collect();
        let keys = [Bytes::from(KEYS[keys[key % keys.len()]])];
        let result = self.run(|view| {
            let outcome = commit(view, &keys, state.start_ts, commit_ts)?;
            Ok((outcome.batch, outcome.decides))
        });
        assert!(!result.unwrap(), "it was committed before");
    }

    fn rollback(&mut self, txn: usize) {
        let state = self.txns[txn].clone();
        // The client gives up on its own transaction only before it asked for the commit.
        let asked = state.commit_ts.is_some() && state.committed.is_none() && !state.rolled_back;
        if asked || (state.ending == Ending::LastPrewrite && state.committed.is_some()) {
            return;
        }
        let keys: Vec<Bytes> = state.writes.keys().map(|key| Bytes::from(KEYS[*key])).collect();
        match self.run(|view| Ok((rollback(view, &keys, state.start_ts)?, ()))) {
            Ok(()) => {
                assert!(state.committed.is_none(), "rolled back after the commit");
                self.txns[txn].rolled_back = true;
            }
            Err(KeyError::Abort(_)) => assert!(state.committed.is_some()),
            Err(other) => panic!("{other}"),
        }
    }

    /// Scans at `ts`, resolving locks; gives up at a lock that is alive unless it may kill.
    fn read(&mut self, ts: Timestamp, kill: bool) {
        if ts != Timestamp::MAX {
            self.max_ts = self.max_ts.max(ts);
        }
        let mut options = ReadOptions::default();
        let items = loop {
            let items = self.scan(ts, false, &options);
            let locked = items.iter().find_map(|item| match item {
                ReadItem::Locked(info) => Some(info.clone()),
                ReadItem::Pair(..) => None,
            });
            let Some(info) = locked else { break items };
            match self.resolve(&info, ts, kill) {
                Some(true) => options.resolved_locks.push(info.lock_version),
                Some(false) => {}
                None => return,
            }
        };
        let mut reversed = self.scan(ts, true, &options);
        reversed.reverse();
        assert_eq!(items, reversed, "reverse scan differs");
        let reader = Reader::new(&self.view);
        let keys: Vec<Bytes> = KEYS.iter().map(|key| Bytes::from(*key)).collect();
        assert_eq!(items, reader.batch_get(&keys, ts, &options).unwrap(), "gets differ");
        let pair = |item| match item {
            ReadItem::Pair(key, value) => (key, value),
            ReadItem::Locked(info) => panic!("{info:?}"),
        };
        self.reads.push((ts, items.into_iter().map(pair).collect()));
    }

    /// As [`Self::read`], but only the answer to whether anything has changed is kept.
    fn refresh(&mut self, mut asked: Refreshed, kill: bool) {
        self.max_ts = self.max_ts.max(asked.to);
        let (first, last) = (KEYS[*asked.keys.start()], KEYS[*asked.keys.end()]);
        let keys = KeyRange::new(first, format!("{last}\0"));
        let mut options = ReadOptions::default();
        loop {
            let params = RefreshParams {
                reads: &[ReadSpan { keys: keys.clone(), from: asked.from }],
                start_ts: asked.start_ts,
                to: asked.to,
                options: &options,
                resume: None,
                keys_max: 100,
            };
            let locks = match refresh(&self.view, &params) {
                Ok(outcome) => outcome.locks,
                Err(error) => {
                    let conflict = matches!(&error, MvccError::Key(key) if matches!(**key, KeyError::Conflict(_)));
                    assert!(conflict, "{error}");
                    asked.changed = true;
                    break;
                }
            };
            let Some(info) = locks.first() else { break };
            match self.resolve(info, asked.to, kill) {
                Some(true) => options.resolved_locks.push(info.lock_version),
                Some(false) => {}
                None => return,
            }
        }
        self.refreshes.push(asked);
    }

    fn scan(&self, ts: Timestamp, reverse: bool, options: &ReadOptions) -> Vec<ReadItem> {
        let scan = ScanOptions { ts, limit: 100, key_only: false, reverse };
        let span = KeySpan::of(&KeyRange::all());
        Reader::new(&self.view).scan(&span, &scan, options).unwrap()
    }

    /// Resolves a lock through its primary. `Some(true)` if the reader may ignore it, `None` if it is alive.
    fn resolve(&mut self, info: &LockInfo, caller: Timestamp, kill: bool) -> Option<bool> {
        let params = CheckTxnStatusParams {
            primary: info.primary.clone(),
            lock_ts: info.lock_version,
            caller_start_ts: caller,
            current_ts: if kill { Timestamp::MAX } else { Timestamp::ZERO },
            rollback_if_not_exist: kill,
            force_sync_commit: false,
            verify_is_primary: true,
        };
        let result = self.run(|view| {
            let outcome = check_txn_status(view, &params)?;
            Ok((outcome.batch, (outcome.status, outcome.action)))
        });
        let owner = self.txns.iter_mut().find(|txn| txn.start_ts == info.lock_version).unwrap();
        let status = match result {
            Ok((TxnStatus::Committed { commit_ts }, _)) => {
                assert_eq!(owner.committed, Some(commit_ts));
                Some(commit_ts)
            }
            Ok((TxnStatus::RolledBack, _)) => {
                assert_eq!(owner.committed, None);
                owner.rolled_back = true;
                None
            }
            Ok((TxnStatus::Alive(_), StatusAction::MinCommitTsPushed)) => return Some(true),
            Ok((TxnStatus::Alive(primary), _)) if primary.use_async_commit && kill => {
                self.decide(&primary)
            }
            Ok((TxnStatus::Alive(_), _)) => return None,
            Err(KeyError::TxnNotFound { .. }) if !kill => return None,
            Err(other) => panic!("{other}"),
        };
        self.finish_locks(info.lock_version, status);
        Some(false)
    }

    /// Decides an abandoned async commit from its secondaries.
    fn decide(&mut self, primary: &LockInfo) -> Option<Timestamp> {
        let (keys, start_ts) = (primary.secondaries.clone(), primary.lock_version);
        let status = self.run(|view| {
            let outcome = check_secondary_locks(view, &keys, start_ts)?;
            Ok((outcome.batch, outcome.status))
        });
        let owner = self.txns.iter_mut().find(|txn| txn.start_ts == start_ts).unwrap();
        let status = match status.unwrap() {
            SecondariesStatus::Committed(commit_ts) => Some(commit_ts),
            SecondariesStatus::RolledBack => None,
            SecondariesStatus::Locked(locks) => {
                let of_others = locks.iter().map(|lock| lock.min_commit_ts).max();
                Some(primary.min_commit_ts.max(of_others.unwrap_or_default()))
            }
        };
        assert_eq!(owner.committed, status, "the resolver and the owner agree");
        owner.rolled_back |= status.is_none();
        status
    }

    fn finish_locks(&mut self, start_ts: Timestamp, status: Option<Timestamp>) {
        let txns = BTreeMap::from([(start_ts, status)]);
        let span = KeySpan::of(&KeyRange::all());
        self.run(|view| {
            let (keys, resume) = (None, None);
            let params = ResolveParams { span: &span, txns: &txns, keys, locks_max: 100, resume };
            Ok((resolve_locks(view, &params)?.batch, ()))
        })
        .unwrap();
    }

    /// What a read at `ts` must see.
    fn snapshot(&self, ts: Timestamp) -> BTreeMap<Bytes, Bytes> {
        let mut committed: Vec<&Txn> =
            self.txns.iter().filter(|txn| txn.committed.is_some_and(|at| at <= ts)).collect();
        committed.sort_by_key(|txn| txn.committed);
        let mut state = BTreeMap::new();
        for txn in committed {
            for (key, op) in &txn.writes {
                match txn.value(*key) {
                    Some(value) => {
                        state.insert(Bytes::from(KEYS[*key]), value);
                    }
                    None if *op == Op::Delete => {
                        state.remove(KEYS[*key].as_bytes());
                    }
                    None => {}
                }
            }
        }
        state
    }

    /// Settles everything, then compares all reads with the definition.
    fn finish(mut self) {
        let now = self.tso();
        self.read(now, true);
        for info in scan_locks(&self.view, &KeySpan::of(&KeyRange::all()), now, 100).unwrap() {
            self.resolve(&info, Timestamp::ZERO, true);
        }
        self.read(Timestamp(self.last_ts), false);
        self.read(Timestamp::MAX, false);
        let left = scan_locks(&self.view, &KeySpan::of(&KeyRange::all()), Timestamp::MAX, 100);
        assert_eq!(left.unwrap(), [], "locks left behind");
        for (ts, seen) in &self.reads {
            assert_eq!(*seen, self.snapshot(*ts), "read at {ts}");
        }
        for asked in &self.refreshes {
            let between = |at| asked.from < at && at <= asked.to;
            let others = self.txns.iter().filter(|txn| txn.start_ts != asked.start_ts);
            let mut writes =
                others.filter(|txn| txn.committed.is_some_and(between)).flat_map(|txn| &txn.writes);
            let changed = writes.any(|(key, op)| asked.keys.contains(key) && *op != Op::Lock);
            assert_eq!(asked.changed, changed, "{asked:?}");
        }
        for (at, one) in self.txns.iter().enumerate() {
            for other in &self.txns[at + 1..] {
                let (Some(one_end), Some(other_end)) = (one.committed, other.committed) else {
                    continue;
                };
                for key in one.writes.keys().filter(|key| other.writes.contains_key(key)) {
                    let apart = one_end < other.since(*key) || other_end < one.since(*key);
                    assert!(apart, "{} and {} overlap", one.start_ts, other.start_ts);
                }
            }
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let op = prop_oneof![
        3 => Just(Op::Put), 1 => Just(Op::PutLong), 1 => Just(Op::Delete), 1 => Just(Op::Lock)
    ];
    let writes = proptest::collection::btree_map(0..KEYS.len(), op, 1..4);
    let ending = prop_oneof![
        2 => Just(Ending::Client), 1 => Just(Ending::LastPrewrite), 1 => Just(Ending::OnlyPrewrite)
    ];
    let txn = || 0usize..64;
    let step = prop_oneof![
        3 => (writes, any::<bool>(), any::<bool>(), ending).prop_map(
            |(writes, pushable, pessimistic, ending)| {
                Step::Begin { writes, pushable, pessimistic, ending }
            }
        ),
        6 => (txn(), 0usize..4, any::<bool>())
            .prop_map(|(txn, key, kill)| Step::Lock(txn, key, kill)),
        1 => (txn(), 0usize..4).prop_map(|(txn, key)| Step::LetGo(txn, key)),
        1 => txn().prop_map(Step::ResolveLate),
        2 => (txn(), 0usize..4).prop_map(|(txn, key)| Step::PrewriteKey(txn, key)),
        5 => txn().prop_map(Step::Prewrite),
        4 => txn().prop_map(Step::TakeCommitTs),
        4 => txn().prop_map(Step::CommitPrimary),
        3 => (txn(), 0usize..4).prop_map(|(txn, key)| Step::CommitSecondary(txn, key)),
        1 => txn().prop_map(Step::Rollback),
        4 => txn().prop_map(Step::Finish),
        4 => (any::<bool>(), 0u64..4).prop_map(|(kill, back)| Step::Read { kill, back }),
        4 => (txn(), (0..KEYS.len(), 0..KEYS.len()), 0u64..3, 0u64..12, any::<bool>()).prop_map(
            |(txn, keys, ago, back, kill)| Step::Refresh { txn, keys, ago, back, kill }
        ),
    ];
    proptest::collection::vec(step, 1..120)
}

/// 600 histories, or more if `PROPTEST_CASES` says so.
fn config() -> ProptestConfig {
    let config = ProptestConfig::default();
    ProptestConfig { cases: config.cases.max(600), ..config }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn histories_are_snapshot_isolated(steps in steps()) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
        }
        world.finish();
    }
}
