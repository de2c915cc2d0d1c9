//! The lock rule: a caller neither learns nor decides anything about a transaction that has a key it may not write.

use std::cell::Cell;

use bytes::Bytes;
use cribwork_client::tls::TlsDial;
use cribwork_client::{Client, ClientOptions};
use cribwork_proto::cribwork::feed;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest, TracesRequest};
use cribwork_proto::kvrpcpb::*;
use cribwork_tests::{wait_until, wait_until_async};
use cribwork_types::Timestamp;
use tonic::transport::Channel;

use super::calls::{Call, Stream, Verdict, send};
use super::{
    FOREIGN, LIMIT, LIVE_MS, MARKER, Tenants, after, assert_none, encoded, mutations, own_spans,
    prewrite,
};

const VALUE: &str = "written";

/// How a transaction has locked one key of each tenant. The other tenant's is the primary, unless said otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    TwoPhase,
    Pessimistic,
    Async,
    /// Async commit with a third key, which was never locked.
    AsyncIncomplete,
    /// Async commit whose primary is the key under `a/`.
    AsyncOwnPrimary,
}

const KINDS: [Kind; 5] =
    [Kind::TwoPhase, Kind::Pessimistic, Kind::Async, Kind::AsyncIncomplete, Kind::AsyncOwnPrimary];

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Live,
    Expired,
    /// The primary is committed, and the other lock is live.
    Committed,
    CommittedExpired,
}

/// What a transaction has left on a key.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Locked,
    Committed(u64),
    Undone,
}

/// A transaction that `root` has abandoned.
#[derive(Debug)]
struct Txn {
    kind: Kind,
    state: State,
    start_ts: u64,
    /// Its key under `a/`.
    key: Bytes,
    /// Its key under `b/`.
    foreign: Bytes,
}

/// A command that may end a lock: its sender, whether it must apply the primary's outcome, and the request.
type Attempt = (&'static str, bool, Call);

/// A cluster with a range for each tenant.
struct Locks {
    reader: Channel,
    writer: Channel,
    neighbour: Channel,
    tenants: Tenants,
    /// The context of the range of `a/`.
    own: Context,
    /// The context of the range of `b/`.
    other: Context,
    count: Cell<u32>,
}

fn sdk(tenants: &Tenants, user: &str) -> Client {
    let rig = &tenants.rig;
    let dial = TlsDial::new(rig.certs.user(user)).unwrap();
    rig.wait(Client::connect_tls(ClientOptions::new([rig.address(0)]), dial)).unwrap()
}

/// A pessimistic lock on `key` that does not wait.
fn lock(c: &Context, key: &Bytes, start_version: u64) -> PessimisticLockRequest {
    request!(
        c,
        PessimisticLockRequest {
            mutations: mutations(Op::PessimisticLock, std::slice::from_ref(key), ""),
            primary_lock: key.clone(),
            start_version,
            for_update_ts: start_version,
            lock_ttl: LIVE_MS,
            wait_timeout: -1,
        }
    )
}

/// A two-phase prewrite of `key`.
fn put(c: &Context, key: &Bytes, start_ts: u64) -> PrewriteRequest {
    prewrite(c, std::slice::from_ref(key), VALUE, start_ts)
}

impl Locks {
    fn start() -> Self {
        let tenants = Tenants::enforcing(1, &["reader", "writer", "neighbour"]);
        tenants.rig.wait(sdk(&tenants, "root").split(["b"])).unwrap();
        let (own, other) = wait_until("placement knows the split", LIMIT, || {
            let (own, other) = (tenants.context(b"a"), tenants.context(b"b"));
            // The split may be reported between the two lookups, which leaves the first one stale.
            let version = |context: &Context| context.region_epoch.as_ref().map(|it| it.version);
            if own.region_id == other.region_id || version(&own) != version(&other) {
                Err(format!("{own:?}"))
            } else {
                Ok((own, other))
            }
        });
        let [reader, writer, neighbour] =
            ["reader", "writer", "neighbour"].map(|user| tenants.connect(user));
        let locks = Self { reader, writer, neighbour, tenants, own, other, count: Cell::new(0) };
        for (c, key) in [(&locks.own, "a"), (&locks.other, "b")] {
            let get =
                Call::of(request!(c, GetRequest { key: key.into(), version: locks.tenants.now() }));
            locks.tenants.wait_for_success(&locks.tenants.root, &get);
        }
        locks
    }

    fn channel(&self, user: &str) -> &Channel {
        match user {
            "reader" => &self.reader,
            "writer" => &self.writer,
            "neighbour" => &self.neighbour,
            _ => &self.tenants.root,
        }
    }

    /// A new key of each tenant.
    fn new_keys(&self) -> (Bytes, Bytes) {
        let number = self.count.replace(self.count.get() + 1);
        (format!("a/{number:04}").into(), format!("{FOREIGN}/{number:04}").into())
    }

    fn abandon(&self, kind: Kind, state: State) -> Txn {
        let (t, (key, foreign)) = (&self.tenants, self.new_keys());
        let (start_ts, root) = (t.now(), &t.root);
        let mut keys = [(&self.other, &foreign), (&self.own, &key)];
        if kind == Kind::AsyncOwnPrimary {
            keys.reverse();
        }
        let [(primary_range, primary), (_, secondary)] = keys;
        let is_committed = matches!(state, State::Committed | State::CommittedExpired);
        let lock_ttl = if matches!(state, State::Live | State::Committed) { LIVE_MS } else { 1 };
        for (c, key) in keys {
            let primary_lock = primary.clone();
            if kind == Kind::Pessimistic && !(is_committed && key == primary) {
                t.must(
                    root,
                    PessimisticLockRequest { primary_lock, lock_ttl, ..lock(c, key, start_ts) },
                );
                continue;
            }
            let mut request = PrewriteRequest {
                primary_lock,
                lock_ttl,
                min_commit_ts: start_ts + 1,
                ..put(c, key, start_ts)
            };
            request.use_async_commit = !matches!(kind, Kind::TwoPhase | Kind::Pessimistic);
            if request.use_async_commit && key == primary {
                request.secondaries.push(secondary.clone());
                request.secondaries.extend((kind == Kind::AsyncIncomplete).then(|| after(primary)));
            }
            t.must(root, request);
        }
        if is_committed {
            let (keys, commit_version) = (vec![primary.clone()], t.now());
            t.must(
                root,
                request!(
                    primary_range,
                    CommitRequest { keys, start_version: start_ts, commit_version }
                ),
            );
        }
        Txn { kind, state, start_ts, key, foreign }
    }

    fn outcome(&self, key: &Bytes, start_ts: u64) -> Outcome {
        let traces = self.tenants.traces(key, start_ts);
        match traces.records.iter().find(|record| record.op() == Op::Put) {
            Some(record) => Outcome::Committed(record.commit_ts),
            None if traces.locks.is_empty() => Outcome::Undone,
            None => Outcome::Locked,
        }
    }

    /// Compares the key under `a/` with the transaction's true outcome.
    fn check_outcome(&self, txn: &Txn, must_end: bool) -> Result<(), String> {
        let [own, foreign] = [&txn.key, &txn.foreign].map(|key| self.outcome(key, txn.start_ts));
        let commits = match (txn.kind, txn.state) {
            (Kind::Pessimistic | Kind::AsyncIncomplete, _) | (Kind::TwoPhase, State::Expired) => {
                false
            }
            // An async commit whose keys are all locked is committed.
            _ => true,
        };
        let is_right = match own {
            _ if txn.state == State::Live => (own, foreign) == (Outcome::Locked, Outcome::Locked),
            Outcome::Locked => !must_end,
            Outcome::Undone => !commits,
            Outcome::Committed(_) if txn.kind == Kind::AsyncOwnPrimary => {
                foreign != Outcome::Undone
            }
            Outcome::Committed(_) => commits && foreign == own,
        };
        if is_right { Ok(()) } else { Err(format!("{txn:?} left {own:?} and {foreign:?}")) }
    }

    /// The commands that may end a lock. Each claims an outcome or a time that the node must not believe.
    fn attempts(&self, txn: &Txn) -> Vec<Attempt> {
        let (c, key, start_version, now) = (&self.own, &txn.key, txn.start_ts, self.tenants.now());
        let (keys, is_pessimistic) = (|| vec![key.clone()], txn.kind == Kind::Pessimistic);
        let status = Call::of(request!(
            c,
            CheckTxnStatusRequest {
                primary_key: key.clone(),
                lock_ts: start_version,
                current_ts: u64::MAX,
                rollback_if_not_exist: true,
                force_sync_commit: true,
                resolving_pessimistic_lock: is_pessimistic,
                verify_is_primary: true,
            }
        ));
        let resolve = |keys, commit_version| {
            Call::of(request!(c, ResolveLockRequest { start_version, commit_version, keys }))
        };
        let txn_infos = vec![TxnInfo { txn: start_version, status: now }];
        let unlock = |keys| {
            Call::of(request!(
                c,
                PessimisticRollbackRequest { start_version, for_update_ts: u64::MAX, keys }
            ))
        };
        vec![
            ("reader", true, status.clone()),
            ("writer", true, status),
            (
                "writer",
                true,
                Call::of(request!(c, CleanupRequest { key: key.clone(), start_version })),
            ),
            ("reader", true, resolve(keys(), now)),
            ("writer", true, resolve(keys(), 0)),
            ("reader", true, resolve(Vec::new(), 0)),
            ("writer", true, Call::of(request!(c, ResolveLockRequest { txn_infos }))),
            ("writer", is_pessimistic, unlock(keys())),
            ("writer", false, unlock(Vec::new())),
        ]
    }

    /// Every attempt, on a transaction of its own of every kind and state.
    fn check_outcomes(&self, wrong: &mut Vec<String>) {
        let count = self.attempts(&self.abandon(Kind::TwoPhase, State::Live)).len();
        let mut pending = Vec::new();
        for kind in KINDS {
            let states = [State::Live, State::Expired, State::Committed, State::CommittedExpired];
            // An incomplete transaction cannot commit.
            for &state in &states[..if kind == Kind::AsyncIncomplete { 2 } else { 4 }] {
                for number in 0..count {
                    let txn = self.abandon(kind, state);
                    pending.push((self.attempts(&txn).swap_remove(number), txn));
                }
            }
        }
        // Clients repeat these commands too: the node's clock may lag, and recovery takes time.
        wait_until("all locks are as their primaries say", LIMIT, || {
            let mut open = Vec::new();
            pending.retain(|((user, must_end, call), txn)| {
                let answer = self.tenants.send(self.channel(user), call);
                let what = format!("{user} {} {:?}: {answer:?}", call.path, call.request);
                let must_succeed = txn.state == State::Live && call.path.ends_with("ResolveLock");
                if answer.text.contains(MARKER)
                    || (must_succeed && answer.verdict != Verdict::Succeeded)
                {
                    wrong.push(format!("{txn:?}: {what}"));
                }
                let outcome = self.check_outcome(txn, *must_end);
                outcome.map_err(|why| open.push(format!("{why} after {what}"))).is_err()
            });
            if open.is_empty() { Ok(()) } else { Err(open.join("\n")) }
        });
    }

    /// Commands that only a lock's owner may send, and keyless ones from users that must skip the lock.
    fn check_untouched(&self, txn: &Txn, wrong: &mut Vec<String>) {
        let (t, c, key, start_version) = (&self.tenants, &self.own, &txn.key, txn.start_ts);
        let keys = || vec![key.clone()];
        let state = || [&txn.key, &txn.foreign].map(|key| t.traces(key, start_version));
        let before = state();
        let refused = [
            Call::of(request!(
                c,
                CommitRequest { keys: keys(), start_version, commit_version: t.now() }
            )),
            Call::of(request!(c, BatchRollbackRequest { keys: keys(), start_version })),
            Call::of(request!(c, CheckSecondaryLocksRequest { keys: keys(), start_version })),
            Call::of(request!(
                c,
                TxnHeartBeatRequest {
                    primary_lock: key.clone(),
                    start_version,
                    advise_lock_ttl: 2 * LIVE_MS
                }
            )),
            Call::of(put(c, key, start_version)),
            Call::of(lock(c, key, start_version)),
        ];
        let unlock =
            request!(c, PessimisticRollbackRequest { start_version, for_update_ts: u64::MAX });
        let skipped = [
            (
                "neighbour",
                Verdict::Succeeded,
                Call::of(request!(c, ResolveLockRequest { start_version })),
            ),
            ("reader", Verdict::Succeeded, Call::of(unlock)),
        ];
        for (user, verdict, call) in
            refused.map(|it| ("writer", Verdict::Denied, it)).into_iter().chain(skipped)
        {
            let answer = t.send(self.channel(user), &call);
            if answer.verdict != verdict || answer.text.contains(MARKER) || state() != before {
                wrong.push(format!("{txn:?}: {user} {}: {answer:?} left {:?}", call.path, state()));
            }
        }
    }

    /// Every response that reports a lock names its own key as the primary. Only `root` sees the real one.
    fn check_masking(&self, txn: &Txn, wrong: &mut Vec<String>) {
        let (c, key, version) = (&self.own, || txn.key.clone(), self.tenants.now());
        let end = || after(&txn.key);
        let spans = vec![ReadSpan { start: key(), end: end(), from: txn.start_ts }];
        let mut calls = vec![
            Call::of(request!(
                c,
                ScanLockRequest {
                    start_key: key(),
                    end_key: end(),
                    max_version: version,
                    limit: 9
                }
            )),
            Call::of(request!(
                c,
                TracesRequest {
                    start_ts: txn.start_ts,
                    start: encoded(&key()),
                    end: encoded(&end())
                }
            )),
            Call::of(put(c, &txn.key, version)),
            Call::of(lock(c, &txn.key, version)),
        ];
        // Reads ignore pessimistic locks.
        if txn.kind != Kind::Pessimistic {
            calls.extend([
                Call::of(request!(c, GetRequest { key: key(), version })),
                Call::of(request!(c, BatchGetRequest { keys: vec![key()], version })),
                Call::of(request!(
                    c,
                    ScanRequest { start_key: key(), end_key: end(), version, limit: 9 }
                )),
                Call::of(request!(c, RefreshRequest { start_ts: version, to: version, spans })),
            ]);
        }
        let batched: Vec<_> =
            calls.iter().filter(|it| it.variant().is_some()).map(Call::batched).collect();
        for call in calls.iter().chain(&batched) {
            let [masked, real] =
                ["writer", "root"].map(|user| self.tenants.send(self.channel(user), call).text);
            let is_masked = masked.contains(&format!("primary_lock: {:?}", txn.key))
                && !masked.contains("use_async_commit: true")
                && !masked.contains(MARKER);
            if !is_masked || !real.contains(MARKER) {
                wrong.push(format!(
                    "{txn:?}: {}: the writer got {masked}, and root {real}",
                    call.path
                ));
            }
        }
    }

    /// A reader learns the primary's status, and its push reaches the primary.
    fn check_status(&self) {
        let t = &self.tenants;
        let status = |txn: &Txn, now: u64| {
            let (primary_key, lock_ts) = (txn.key.clone(), txn.start_ts);
            let request = request!(
                self.own,
                CheckTxnStatusRequest {
                    primary_key,
                    lock_ts,
                    caller_start_ts: now,
                    current_ts: now
                }
            );
            t.must(&self.reader, request)
        };
        let (live, now) = (self.abandon(Kind::TwoPhase, State::Live), t.now());
        let pushed = status(&live, now);
        assert!(pushed.lock_ttl > 0 && pushed.action() == Action::MinCommitTsPushed, "{pushed:?}");
        assert!(t.traces(&live.foreign, live.start_ts).locks[0].min_commit_ts > now);
        let done = self.abandon(Kind::TwoPhase, State::Committed);
        let committed = Outcome::Committed(status(&done, t.now()).commit_version);
        assert_eq!(committed, self.outcome(&done.foreign, done.start_ts));

        let blocker = t
            .must(&self.reader, feed::StatusRequest { spans: own_spans(), ..Default::default() })
            .blocker;
        assert!(blocker.is_some() && !format!("{blocker:?}").contains(MARKER), "{blocker:?}");
    }

    /// A rollback record would let a reader abort a transaction that has yet to lock the key.
    fn check_rollback_records(&self) {
        let (t, c, key) = (&self.tenants, &self.own, self.new_keys().0);
        let start_version = t.now();
        let status = request!(
            c,
            CheckTxnStatusRequest {
                primary_key: key.clone(),
                lock_ts: start_version,
                current_ts: t.now(),
                rollback_if_not_exist: true,
            }
        );
        let error = t.ask(&self.reader, status.clone()).error;
        assert!(error.as_ref().is_some_and(|it| it.txn_not_found.is_some()), "{error:?}");
        let cleanup = request!(c, CleanupRequest { key: key.clone(), start_version });
        assert_eq!(t.answer(&self.reader, cleanup).verdict, Verdict::Denied);
        t.must(
            &self.reader,
            request!(c, ResolveLockRequest { start_version, keys: vec![key.clone()] }),
        );
        assert!(t.traces(&key, start_version).records.is_empty());
        t.must(&self.writer, status);
        assert_eq!(t.traces(&key, start_version).records.len(), 1);
    }

    /// An old lock holds back garbage collection, so it needs the right `hold`.
    fn check_old_transactions(&self) {
        let (t, c, key) = (&self.tenants, &self.own, self.new_keys().0);
        let start_version = Timestamp::new(Timestamp(t.now()).physical_ms() - 7_200_000, 0).get();
        let beat = request!(c, TxnHeartBeatRequest { primary_lock: key.clone(), start_version });
        let calls = [
            Call::of(lock(c, &key, start_version)),
            Call::of(put(c, &key, start_version)),
            Call::of(beat),
        ];
        let are_denied =
            || calls.each_ref().map(|it| t.send(&self.writer, it).verdict == Verdict::Denied);
        assert_eq!(are_denied(), [true; 3]);
        t.change("role grant writer hold");
        assert_eq!(are_denied(), [false; 3]);
    }

    /// Three transactions wait in a cycle, one of them for a key of the other tenant.
    fn check_deadlock(&self) {
        let (t, (first, foreign), third) = (&self.tenants, self.new_keys(), self.new_keys().0);
        let keys = [(&self.own, &first), (&self.other, &foreign), (&self.own, &third)];
        // The youngest transaction is the victim, so that is the writer's.
        let mut starts = [t.now(), t.now(), t.now()];
        starts.reverse();
        for ((c, key), start_ts) in keys.into_iter().zip(starts) {
            t.must(&t.root, lock(c, key, start_ts));
        }
        let wait = |waiter: usize, holder: usize, wait_timeout: i64| {
            let (c, key) = keys[holder];
            let primary_lock = keys[waiter].1.clone();
            Call::of(PessimisticLockRequest {
                primary_lock,
                wait_timeout,
                ..lock(c, key, starts[waiter])
            })
        };
        let keep_waiting = async |call: Call| {
            while send(&t.root, &[], &call).await.verdict == Verdict::Failed {}
            format!("{:?} did not wait", call.request)
        };
        let closing = wait(0, 2, 200);
        let closed = wait_until_async("the writer closes the cycle", LIMIT / 2, || async {
            let text = send(&self.writer, &[], &closing).await.text;
            if text.contains("deadlock: Some(") { Ok(text) } else { Err(text) }
        });
        let text = t.rig.wait(async {
            tokio::select! {
                text = closed => text,
                text = keep_waiting(wait(1, 0, 0)) => text,
                text = keep_waiting(wait(2, 1, 0)) => text,
            }
        });
        assert!(text.matches("WaitForEntry").count() == 3 && !text.contains(MARKER), "{text}");
        for key in [first.clone(), third.clone(), Bytes::new()] {
            assert!(text.contains(&format!(" key: {key:?}")), "{key:?} is not in {text}");
        }
    }

    /// Two locks that name each other have no primary to ask. They must not hold back other users' feeds for ever.
    fn check_circular_locks(&self) {
        let (t, keys, start_ts) =
            (&self.tenants, [self.new_keys().1, self.new_keys().1], self.tenants.now());
        for (key, primary) in keys.iter().zip(keys.iter().rev()) {
            let request = put(&self.other, key, start_ts);
            t.must(
                &self.neighbour,
                PrewriteRequest { primary_lock: primary.clone(), lock_ttl: 1, ..request },
            );
        }
        let spans = vec![feed::Span { start: keys[0].clone(), end: after(&keys[1]) }];
        let follow = Call::of(feed::FollowRequest { spans, ..Default::default() });
        let _feed = t.rig.wait(Stream::open(&t.root, &[], &follow)).unwrap();
        wait_until("both locks are rolled back", LIMIT, || {
            match keys.each_ref().map(|key| self.outcome(key, start_ts)) {
                [Outcome::Undone, Outcome::Undone] => Ok(()),
                outcomes => Err(format!("{outcomes:?}")),
            }
        });
    }

    /// A lock that forbids its primary's commit timestamp must not stay for ever, nor lose its value.
    /// A reader resolves it, or else a feed.
    fn check_impossible_commit(&self, by_feed: bool) {
        let (t, (key, primary), start_version) =
            (&self.tenants, self.new_keys(), self.tenants.now());
        let (keys, commit_version, min_commit_ts) = (vec![primary.clone()], t.now(), t.now());
        t.must(&t.root, put(&self.other, &primary, start_version));
        let secondary = put(&self.own, &key, start_version);
        t.must(&t.root, PrewriteRequest { primary_lock: primary, min_commit_ts, ..secondary });
        t.must(
            &t.root,
            request!(self.other, CommitRequest { keys, start_version, commit_version }),
        );
        let keys = vec![key.clone()];
        let resolve =
            request!(self.own, ResolveLockRequest { keys, start_version, commit_version });
        let spans = vec![feed::Span { start: key.clone(), end: after(&key) }];
        let follow = Call::of(feed::FollowRequest { spans, ..Default::default() });
        let call = if by_feed { follow } else { Call::of(resolve) };
        let _open = t.rig.wait(Stream::open(&self.reader, &[], &call)).unwrap();
        let outcome = wait_until("the lock is resolved", LIMIT, || {
            Some(self.outcome(&key, start_version))
                .filter(|it| *it != Outcome::Locked)
                .ok_or_else(|| "it is not".to_owned())
        });
        assert_eq!(outcome, Outcome::Committed(min_commit_ts));
    }

    /// A read in the near future would move other users' commits there.
    fn check_future_reads(&self) {
        let (t, c) = (&self.tenants, &self.own);
        for is_batched in [false, true] {
            // The node accepts the timestamp if the request takes so long that it is no longer in the future.
            wait_until("a read in the future is refused", LIMIT, || {
                let version = Timestamp::new(Timestamp(t.now()).physical_ms() + 60_000, 0).get();
                let get = Call::of(request!(c, GetRequest { key: "a/none".into(), version }));
                let text = t.send(&self.reader, &if is_batched { get.batched() } else { get }).text;
                if text.contains("is in the future") { Ok(()) } else { Err(text) }
            });
        }
    }

    /// Reads the key of `txn` in every way, with its start timestamp in both lists in turn. Returns each response.
    fn read_with_hints(&self, txn: &Txn, user: &str) -> Vec<String> {
        let key = || txn.key.clone();
        let version = self.tenants.now();
        let listed = || vec![txn.start_ts];
        let mut responses = Vec::new();
        for c in [
            Context { resolved_locks: listed(), ..self.own.clone() },
            Context { committed_locks: listed(), ..self.own.clone() },
        ] {
            let get = Call::of(request!(c, GetRequest { key: key(), version }));
            let start_key = key();
            let end_key = after(&txn.key);
            let calls = [
                get.clone().batched(),
                get,
                Call::of(request!(c, BatchGetRequest { keys: vec![key()], version })),
                Call::of(request!(c, ScanRequest { start_key, end_key, limit: 9, version })),
            ];
            responses.extend(calls.map(|it| self.tenants.send(self.channel(user), &it).text));
        }
        responses
    }

    /// The SDK needs no right on a dead writer's other keys to read past its lock.
    fn check_sdk(&self) {
        let client = sdk(&self.tenants, "reader");
        let cases = [
            (Kind::TwoPhase, State::Expired, None),
            (Kind::TwoPhase, State::Committed, Some(VALUE)),
            (Kind::Async, State::Expired, Some(VALUE)),
            (Kind::AsyncIncomplete, State::Expired, None),
            (Kind::AsyncOwnPrimary, State::Expired, Some(VALUE)),
        ];
        for (kind, state, value) in cases {
            let txn = self.abandon(kind, state);
            let read = async { client.begin().await.unwrap().get(txn.key.clone()).await };
            assert_eq!(self.tenants.rig.wait(read).unwrap(), value.map(Bytes::from), "{txn:?}");
        }
    }
}

#[test]
fn a_foreign_lock_is_masked_and_ends_only_as_its_primary_says() {
    let (locks, mut wrong) = (Locks::start(), Vec::new());
    for kind in KINDS {
        let live = locks.abandon(kind, State::Live);
        locks.check_masking(&live, &mut wrong);
        locks.check_untouched(&live, &mut wrong);
        locks.check_untouched(&locks.abandon(kind, State::Expired), &mut wrong);
    }
    locks.check_outcomes(&mut wrong);
    assert_none(&wrong);
    locks.check_status();
    locks.check_rollback_records();
    locks.check_deadlock();
    locks.check_circular_locks();
    locks.check_impossible_commit(false);
    locks.check_impossible_commit(true);
    locks.check_future_reads();
    locks.check_sdk();
    locks.check_old_transactions();
    locks.tenants.assert_nothing_leaked();
}

#[test]
fn a_misled_client_ends_no_transaction_against_its_primary() {
    let locks = Locks::start();
    let t = &locks.tenants;
    let c = &locks.own;
    for (kind, state) in [
        (Kind::TwoPhase, State::Committed),
        (Kind::TwoPhase, State::Live),
        (Kind::Async, State::Live),
        (Kind::Pessimistic, State::Live),
    ] {
        for claims_commit in [false, true] {
            let txn = locks.abandon(kind, state);
            let start_version = txn.start_ts;
            let commit_version = if claims_commit { t.now() } else { 0 };
            let for_update_ts = u64::MAX;
            t.must(
                &t.root,
                request!(c, PessimisticRollbackRequest { start_version, for_update_ts }),
            );
            t.must(&t.root, request!(c, ResolveLockRequest { start_version, commit_version }));
            assert_eq!(locks.check_outcome(&txn, true), Ok(()), "root's word decided a lock");
        }
    }
}

#[test]
fn a_read_gets_past_a_listed_lock_only_as_its_primary_says() {
    let locks = Locks::start();
    for user in ["root", "reader"] {
        for (kind, state, has_value, is_blocked) in [
            (Kind::TwoPhase, State::Committed, true, false),
            (Kind::TwoPhase, State::Live, false, false),
            (Kind::Async, State::Live, false, true),
        ] {
            let txn = locks.abandon(kind, state);
            for response in locks.read_with_hints(&txn, user) {
                let found = (response.contains(VALUE), response.contains("locked: Some("));
                assert_eq!(
                    found,
                    (has_value, is_blocked),
                    "a hint decided a read: {txn:?}, {response}"
                );
            }
        }
        // A lock with the same start timestamp has a primary of its own, which is rolled back.
        let t = &locks.tenants;
        let c = &locks.own;
        let txn = locks.abandon(Kind::TwoPhase, State::Committed);
        let bait = locks.new_keys().0;
        let primary = locks.new_keys().0;
        t.must(&locks.writer, prewrite(c, &[primary.clone(), bait.clone()], "bait", txn.start_ts));
        let keys = vec![primary];
        let start_version = txn.start_ts;
        t.must(&locks.writer, request!(c, BatchRollbackRequest { keys, start_version }));
        let hinted = Context { resolved_locks: vec![start_version], ..c.clone() };
        let keys = vec![bait, txn.key.clone()];
        let both = request!(hinted, BatchGetRequest { keys, version: t.now() });
        let pairs = t.must(locks.channel(user), both).pairs;
        assert_eq!(Vec::from_iter(pairs.iter().map(|it| &it.value)), [VALUE]);
    }
}
