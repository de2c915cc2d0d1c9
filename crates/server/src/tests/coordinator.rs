//! `Read` and `Commit` on one node with a paused clock.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{Client as Sdk, OneShot};
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::*;
use cribwork_proto::kvrpcpb::{self, Mutation, PrewriteRequest};
use cribwork_types::limits::{COORDINATED_KEYS_MAX, ONE_SHOT_BYTES_MAX};
use cribwork_types::{KeyRange, Timestamp, key};
use tempfile::TempDir;
use tonic::Status;
use tonic::transport::Channel;

use super::client::Client;
use super::harness::TestNode;

mod applications;
mod contention;
mod one_round;
mod waiting;

struct Fixture {
    sdk: Sdk,
    coordinator: CoordinatorClient<Channel>,
    node: TestNode,
    _dir: TempDir,
}

fn add(key: impl Into<Bytes>) -> Change {
    Change { key: key.into(), action: Some(Action::Add(1)) }
}

fn span(start: &'static str, end: &'static str) -> Span {
    Span { start: start.into(), end: end.into() }
}

fn code(status: &Status) -> &str {
    status.metadata().get("cribwork-code").unwrap().to_str().unwrap()
}

fn committed(commit_ts: u64, repeated: bool) -> Outcome {
    Outcome::Committed(Committed { commit_ts, repeated, numbers: Vec::new() })
}

impl Fixture {
    /// Its ranges meet at `bounds`.
    fn new(bounds: &[&'static str]) -> Self {
        let (_dir, node, sdk) = super::sdk::start();
        node.wait(sdk.split(bounds.iter().copied())).unwrap();
        let (connector, address) = (&node.node().state().connector, node.node().advertised());
        let channel = node.wait(async { connector.connect(address).await }).unwrap();
        let coordinator = CoordinatorClient::new(channel).max_decoding_message_size(usize::MAX);
        Self { sdk, coordinator, node, _dir }
    }

    fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> u64 {
        let applied = self.node.wait(self.sdk.apply(&OneShot::new().put(key, value)));
        applied.unwrap().unwrap().commit_ts.get()
    }

    fn read(&self, request: ReadRequest) -> Result<ReadResponse, Status> {
        self.node.wait(self.coordinator.clone().read(request)).map(|it| it.into_inner())
    }

    fn get(&self, key: &'static str) -> KeyState {
        self.read(ReadRequest { keys: vec![key.into()], ..Default::default() })
            .unwrap()
            .keys
            .remove(0)
    }

    /// A transaction that begins now.
    fn begin(&self, changes: Vec<Change>, read_spans: Vec<Span>) -> CommitRequest {
        let read_ts = self.read(ReadRequest::default()).unwrap().read_ts;
        let id = u128::from(read_ts).to_be_bytes().to_vec().into();
        CommitRequest { read_ts, id, changes, read_spans, ..Default::default() }
    }

    fn commit(&self, request: &CommitRequest) -> Result<Outcome, Status> {
        let response = self.node.wait(self.coordinator.clone().commit(request.clone()));
        response.map(|it| it.into_inner().outcome.unwrap())
    }

    fn commit_ts(&self, request: &CommitRequest) -> u64 {
        match self.commit(request) {
            Ok(Outcome::Committed(Committed { commit_ts, repeated: false, .. })) => commit_ts,
            other => panic!("{other:?}"),
        }
    }

    fn destroy(&self, prefix: &str) {
        self.node.wait(self.sdk.unsafe_destroy_range(KeyRange::prefix(prefix))).unwrap();
    }

    /// The commands that the key-value service has proposed.
    fn proposals(&self) -> u64 {
        self.counter("proposals_total")
    }

    /// A counter of the key-value service.
    fn counter(&self, name: &str) -> u64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.node.node().registry().lock())
            .unwrap();
        let prefix = format!("cribwork_kv_{name} ");
        let line = text.lines().find_map(|it| it.strip_prefix(&prefix));
        line.unwrap().parse().unwrap()
    }
}

#[test]
fn a_repeated_commit_is_applied_once_with_every_protocol() {
    let f = Fixture::new(&["m"]);
    let many = (0..600).map(|at| add(format!("k{at}"))).chain([add("a")]).collect();
    let shapes = [
        (vec![add("a")], vec![]),
        (vec![add("a"), add("b")], vec![span("a", "d")]),
        (vec![add("a"), add("z")], vec![]),
        (vec![add("a"), add("z")], vec![span("c", "x")]),
        (many, vec![]),
    ];
    for (count, (changes, spans)) in (1..).zip(shapes) {
        let request = f.begin(changes, spans);
        let commit_ts = f.commit_ts(&request);
        f.commit_ts(&f.begin(vec![add("a")], vec![]));
        let repeat = f.commit(&request).unwrap();
        assert_eq!(repeat, committed(commit_ts, true), "a repeat was not recognised");
        assert_eq!(f.get("a").value.unwrap(), (2 * count).to_string());
    }
}

#[test]
fn a_repeat_does_not_conflict_with_its_own_change() {
    let f = Fixture::new(&["m"]);
    let request =
        CommitRequest { read_keys: vec!["z".into()], ..f.begin(vec![add("a"), add("z")], vec![]) };
    let commit_ts = f.commit_ts(&request);
    f.get("z");
    // The primary's part now goes to a stale route, so only the other part is evaluated.
    f.node.wait(f.sdk.split(["b"])).unwrap();
    assert_eq!(
        f.commit(&request).unwrap(),
        committed(commit_ts, true),
        "a committed transaction got a conflict"
    );
}

#[test]
fn a_commit_conflicts_exactly_if_what_it_read_has_changed() {
    for bounds in [&[][..], &["c", "e"]] {
        let f = Fixture::new(bounds);
        for (key, conflicts) in
            [("a", true), ("b", false), ("c", true), ("d1", true), ("f", false), ("g", true)]
        {
            let request = f.begin(vec![add("a"), add("b")], vec![span("c", "f")]);
            let request = CommitRequest { read_keys: vec!["g".into(), "a".into()], ..request };
            f.put(key, "5");
            let before = f.get("b");
            let is_conflict =
                matches!(f.commit(&request).unwrap(), Outcome::Conflict(it) if it.key == key);
            assert_eq!(is_conflict, conflicts, "a wrong outcome after a change of {key}");
            assert_eq!(f.get("b") == before, conflicts);
        }
    }
}

#[test]
fn a_commit_waits_for_a_lock_in_what_it_read() {
    let f = Fixture::new(&[]);
    let (mut client, request) =
        (Client::of(&f.node), f.begin(vec![add("a")], vec![span("c", "f")]));
    let (context, start_version) = (client.context("d"), client.now());
    let mutations = vec![Mutation { key: "d".into(), value: "1".into(), ..Default::default() }];
    let prewrite = PrewriteRequest {
        context,
        mutations,
        primary_lock: "d".into(),
        start_version,
        lock_ttl: 60_000,
        ..Default::default()
    };
    assert_eq!(f.node.wait(client.tikv.kv_prewrite(prewrite)).unwrap().into_inner().errors, []);
    let (context, keys, commit_version) = (client.context("d"), vec!["d".into()], client.now());
    let finish = kvrpcpb::CommitRequest { context, start_version, keys, commit_version };
    let outcome = f.node.wait(async {
        let mut coordinator = f.coordinator.clone();
        let mut commit = std::pin::pin!(coordinator.commit(request));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut commit).await;
        assert!(early.is_err(), "a commit passed a lock in its reads");
        assert_eq!(client.tikv.kv_commit(finish).await.unwrap().into_inner().error, None);
        commit.await.unwrap().into_inner().outcome
    });
    assert!(matches!(&outcome, Some(Outcome::Conflict(it)) if it.key == "d"), "{outcome:?}");
}

#[test]
fn a_transaction_in_one_range_is_one_command_and_reads_are_none() {
    let f = Fixture::new(&[]);
    let (version, before) = (f.put("a", "1"), f.proposals());
    assert_eq!(
        f.get("a"),
        KeyState { key: "a".into(), value: Some("1".into()), version, deadline_ms: 0 }
    );
    let gets =
        ApplyRequest { gets: vec!["b".into(), "a".into(), "b".into()], ..Default::default() };
    let applied = f.node.wait(f.coordinator.clone().apply(gets)).unwrap().into_inner().outcome;
    let Some(apply_response::Outcome::Applied(applied)) = applied else { panic!("{applied:?}") };
    assert_eq!((applied.keys, f.proposals()), (vec![f.get("a"), f.get("b")], before));
    f.commit_ts(&f.begin(vec![add("a"), add("b")], vec![span("", "z")]));
    assert_eq!(f.proposals(), before + 1);
}

#[test]
fn a_repeat_below_the_gc_safe_point_is_refused() {
    let f = Fixture::new(&[]);
    let request = f.begin(vec![add("a")], vec![]);
    let commit_ts = Timestamp(f.commit_ts(&request));
    let replica = f.node.node().multi().unwrap().replica_for_key(&key::encode(b"a")).unwrap();
    f.get("a");
    f.node
        .wait(async { replica.raise_safe_point(&replica.token().await.unwrap(), commit_ts).await })
        .unwrap();
    let refusal = f.commit(&request).expect_err("it ran although its receipt may be gone");
    assert_eq!(code(&refusal), "CW-TXN-TOO-OLD");
    let old =
        ReadRequest { read_ts: request.read_ts, keys: vec!["a".into()], ..Default::default() };
    assert_eq!(code(&f.read(old).unwrap_err()), "CW-TXN-TOO-OLD");
}

#[test]
fn a_request_past_a_limit_changes_nothing() {
    let f = Fixture::new(&[]);
    let valid = f.begin(vec![add("a")], vec![]);
    let with = |more: Vec<Change>| CommitRequest {
        changes: [vec![add("a")], more].concat(),
        ..valid.clone()
    };
    let large = Some(Action::Put(vec![0; ONE_SHOT_BYTES_MAX].into()));
    let future = valid.read_ts + (1 << 40);
    let invalid = [
        (with((0..COORDINATED_KEYS_MAX).map(|at| add(at.to_string())).collect()), "10001 changes"),
        (with(vec![Change { key: "b".into(), action: large }; 7]), "bytes in one key"),
        (with(vec![add("b"); 1024]), "changes of one key"),
        (with(vec![add("")]), "key: 0 bytes"),
        (CommitRequest { id: "short".into(), ..valid.clone() }, "needs 16"),
        (CommitRequest { read_ts: future, ..valid.clone() }, "in the future"),
        (CommitRequest { changes: Vec::new(), ..valid.clone() }, "no change"),
    ];
    for (request, text) in invalid {
        let refusal = f.commit(&request).unwrap_err();
        assert!(
            code(&refusal) == "CW-CLIENT-INVALID" && refusal.message().contains(text),
            "{refusal}"
        );
    }
    let undecoded = f.commit(&with(vec![add("b"); 500_000])).unwrap_err();
    assert_eq!(code(&undecoded), "CW-SERVER-INVALID");
    assert_eq!(f.get("a").value, None);
    let refusal = f.read(ReadRequest { read_ts: future, ..Default::default() }).unwrap_err();
    assert!(refusal.message().contains("in the future"));
}

#[test]
fn pages_of_keys_and_scans_cover_everything_once() {
    let f = Fixture::new(&["k3", "k7"]);
    let keys: Vec<Bytes> = (0..10).map(|at| format!("k{at}").into()).collect();
    keys.iter().for_each(|key| _ = f.put(key, vec![1; 300_000]));
    let first = f
        .read(ReadRequest {
            keys: keys.clone(),
            scans: vec![Scan::default()],
            ..Default::default()
        })
        .unwrap();
    assert_eq!((first.keys.len(), first.pages.len()), (3, 0));
    f.put("k55", "later");
    for (reverse, limit, keys_only, calls) in
        [(false, 0, false, 4), (true, 0, false, 4), (true, 4, true, 3)]
    {
        let (mut rest, mut found, mut pages) = (Some(span("k", "")), Vec::new(), 0);
        while let Some(span) = rest {
            let scans = vec![Scan { span: Some(span), limit, reverse, keys_only }];
            let request = ReadRequest { read_ts: first.read_ts, scans, ..Default::default() };
            let page = f.read(request).unwrap().pages.remove(0);
            assert!(page.rows.iter().all(|row| row.value.is_empty() == keys_only));
            found.extend(page.rows.into_iter().map(|row| row.key));
            (rest, pages) = (page.rest, pages + 1);
        }
        if reverse {
            found.reverse();
        }
        assert_eq!((found, pages), (keys.clone(), calls));
    }
}

#[test]
fn a_keyspace_has_its_own_keys_also_after_it_is_replaced() {
    let f = Fixture::new(&[]);
    let read = || {
        f.read(ReadRequest {
            keyspace: "shop".into(),
            keys: vec!["a".into()],
            ..Default::default()
        })
    };
    assert_eq!(code(&read().unwrap_err()), "CW-KEYSPACE-NOT-FOUND");
    for _ in 0..2 {
        f.node.wait(f.sdk.create_keyspace("shop")).unwrap();
        assert_eq!(read().unwrap().keys[0].value, None);
        f.commit_ts(&CommitRequest {
            keyspace: "shop".into(),
            ..f.begin(vec![add("a")], vec![span("", "")])
        });
        assert_eq!(
            (read().unwrap().keys[0].value.clone(), f.get("a").value),
            (Some("1".into()), None)
        );
        f.node.wait(f.sdk.delete_keyspace("shop")).unwrap();
    }
}

#[test]
fn a_transaction_does_not_outlive_its_keyspace() {
    let f = Fixture::new(&[]);
    let begin = || f.read(ReadRequest { keyspace: "shop".into(), ..Default::default() }).unwrap();
    f.node.wait(f.sdk.create_keyspace("shop")).unwrap();
    let (before, request) = (begin(), f.begin(vec![add("a")], vec![span("", "")]));
    f.node.wait(f.sdk.delete_keyspace("shop")).unwrap();
    f.node.wait(f.sdk.create_keyspace("shop")).unwrap();
    assert_ne!(begin().keyspace_prefix, before.keyspace_prefix);
    let outcome = f.commit(&CommitRequest { keyspace: "shop".into(), ..request });
    assert_eq!(code(&outcome.expect_err("it committed in another keyspace")), "CW-TXN-TOO-OLD");
}

#[test]
fn an_error_about_a_long_key_fits_the_headers_of_any_client() {
    let f = Fixture::new(&["m"]);
    let failure = |key: Vec<u8>| {
        f.put(&key, "text");
        f.commit(&f.begin(vec![add(key)], vec![])).unwrap_err()
    };
    let short = failure(vec![0xfe]);
    let long = failure(vec![0xfe; 8000]);
    assert_eq!((long.code(), code(&long)), (short.code(), code(&short)));
    assert!(long.message().len() <= 2048, "{} bytes", long.message().len());
    let (before_key, after_key) = short.message().split_once(r"\xfe").unwrap();
    assert!(long.message().starts_with(before_key) && long.message().ends_with(after_key));
}

#[test]
fn a_commit_is_refused_if_a_key_that_it_changes_was_destroyed() {
    for bounds in [&[][..], &["m"]] {
        let f = Fixture::new(bounds);
        let repeated = f.begin(vec![add("job/1"), add("paid")], vec![]);
        f.commit_ts(&repeated);
        assert_eq!(f.get("paid").value.unwrap(), "1");
        let stale = f.begin(vec![add("a"), add("job/1")], vec![span("job/1", "job/1\0")]);
        let unrelated = f.begin(vec![add("a")], vec![span("a", "job")]);
        f.destroy("job/");
        for request in [repeated, stale] {
            let refusal = f.commit(&request).expect_err("it ran although its keys were destroyed");
            assert_eq!(code(&refusal), "CW-TXN-TOO-OLD");
        }
        f.commit_ts(&unrelated);
        f.commit_ts(&f.begin(vec![add("job/1")], vec![span("", "")]));
        assert_eq!(["a", "paid"].map(|key| f.get(key).value.unwrap()), ["1", "1"]);
    }
}

#[test]
fn a_commit_is_refused_if_what_it_read_was_destroyed() {
    for bounds in [&[][..], &["m"]] {
        let f = Fixture::new(bounds);
        f.put("stock/1", "5");
        let earlier = f.begin(vec![add("a"), add("stock/1")], vec![]);
        let commit_ts = f.commit_ts(&earlier);
        let request = f.begin(vec![add("b")], vec![span("s", "t")]);
        f.destroy("stock/");
        let refusal = f.commit(&request).expect_err("it committed on destroyed keys");
        assert_eq!((code(&refusal), f.get("b").value), ("CW-TXN-TOO-OLD", None));
        let keys = vec!["stock/1".into()];
        let old = ReadRequest { read_ts: request.read_ts, keys, ..Default::default() };
        assert_eq!(code(&f.read(old).unwrap_err()), "CW-TXN-TOO-OLD");
        assert_eq!(f.commit(&earlier).unwrap(), committed(commit_ts, true));
    }
}

#[test]
fn a_transaction_does_not_outlive_a_restore_of_its_keys() {
    let f = Fixture::new(&[]);
    let restored = f.begin(vec![add("job/1")], vec![]);
    let unrelated = f.begin(vec![add("a")], vec![]);
    f.node.wait(f.sdk.record_restore(&[KeyRange::prefix("job/")])).unwrap();
    let old_at_ms = Timestamp(unrelated.read_ts).physical_ms() + 1000;
    f.node.wait(cribwork_testkit::wait_for(
        "the transactions to be old enough for a check",
        async || (f.sdk.timestamp().await.unwrap().physical_ms() > old_at_ms).then_some(()),
    ));
    let refusal = f.commit(&restored).expect_err("it committed across a restore");
    assert_eq!(code(&refusal), "CW-TXN-TOO-OLD");
    let scans = vec![Scan::default()];
    let old = ReadRequest { read_ts: restored.read_ts, scans, ..Default::default() };
    assert_eq!(code(&f.read(old).unwrap_err()), "CW-TXN-TOO-OLD");
    f.commit_ts(&unrelated);
}
