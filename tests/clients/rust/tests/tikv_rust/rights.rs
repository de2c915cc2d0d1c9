//! TiKV's Rust client as a user with rights on prefixes: what works, what is refused, and locks with a hidden primary.

use std::fmt::Debug;
use std::time::Duration;

use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_proto::metapb;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_tests::Rig;
use serde_json::Value;
use tikv_client::{
    CheckLevel, Config, Key, KvPair, RawClient, Snapshot, TimestampExt, TransactionClient,
    TransactionOptions,
};

/// More rows than any scan finds.
const ROWS_MAX: u32 = 100;

/// Both clients of one user.
struct Clients {
    raw: RawClient,
    txn: TransactionClient,
}

/// The values that each kind of read finds under a prefix.
type Reads = Vec<(&'static str, tikv_client::Result<Vec<Vec<u8>>>)>;
/// The outcome of each kind of write.
type Writes = Vec<(&'static str, tikv_client::Result<()>)>;

impl Clients {
    fn connect(rig: &Rig, user: &str) -> Self {
        let (files, endpoints) = (rig.certs.user(user), vec![rig.address(0).to_owned()]);
        let config = Config::default().with_timeout(Duration::from_secs(10));
        let config = config.with_security(files.ca, files.certificate.unwrap(), files.key);
        let raw = rig.wait(RawClient::new_with_config(endpoints.clone(), config.clone())).unwrap();
        let txn = rig.wait(TransactionClient::new_with_config(endpoints, config)).unwrap();
        Self { raw, txn }
    }

    async fn snapshot(&self) -> Snapshot {
        let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::None);
        self.txn.snapshot(self.txn.current_timestamp().await.unwrap(), options)
    }

    /// Commits a put, or without a value a delete.
    async fn commit(
        &self,
        options: TransactionOptions,
        key: Key,
        value: Option<&str>,
    ) -> tikv_client::Result<()> {
        let mut txn = self.txn.begin_with_options(options.drop_check(CheckLevel::None)).await?;
        match value {
            Some(value) => txn.put(key, value).await?,
            None => txn.delete(key).await?,
        }
        txn.commit().await.map(drop)
    }

    /// Stores `value` under the keys `a`, `b` and `c` of both spaces.
    async fn write(&self, prefix: &str, value: &str) -> Writes {
        let [a, b, c] = keys(prefix);
        let pairs = [&b, &c].map(|key| KvPair::new(key.clone(), value));
        let optimistic = TransactionOptions::new_optimistic;
        vec![
            ("raw put", self.raw.put(a.clone(), value).await),
            ("raw batch put", self.raw.batch_put(pairs).await),
            ("commit", self.commit(optimistic(), a, Some(value)).await),
            ("async commit", self.commit(optimistic().use_async_commit(), b, Some(value)).await),
            ("lock", self.commit(TransactionOptions::new_pessimistic(), c, Some(value)).await),
        ]
    }

    async fn delete(&self, prefix: &str) -> Writes {
        let [a, b, c] = keys(prefix);
        let optimistic = TransactionOptions::new_optimistic;
        vec![
            ("raw delete", self.raw.delete(a.clone()).await),
            ("raw batch delete", self.raw.batch_delete([b.clone()]).await),
            ("raw delete range", self.raw.delete_range(c.clone()..end(prefix)).await),
            ("txn delete", self.commit(optimistic(), a, None).await),
            ("second txn delete", self.commit(optimistic(), b, None).await),
            ("txn destroy range", self.txn.unsafe_destroy_range(c..end(prefix)).await),
        ]
    }

    async fn read(&self, prefix: &str) -> Reads {
        let all = Key::from(prefix.to_owned())..end(prefix);
        let [a, ..] = keys(prefix);
        let mut reads = vec![
            ("raw get", self.raw.get(a.clone()).await.map(Vec::from_iter)),
            ("raw batch get", self.raw.batch_get(keys(prefix)).await.map(values)),
            ("raw scan", self.raw.scan(all.clone(), ROWS_MAX).await.map(values)),
            ("raw reverse scan", self.raw.scan_reverse(all.clone(), ROWS_MAX).await.map(values)),
        ];
        // A snapshot caches what it has read, so each call has its own.
        reads.push(("txn get", self.snapshot().await.get(a).await.map(Vec::from_iter)));
        let found = self.snapshot().await.batch_get(keys(prefix)).await.map(values);
        reads.push(("txn batch get", found));
        let found = self.snapshot().await.scan(all.clone(), ROWS_MAX).await.map(values);
        reads.push(("txn scan", found));
        let found = self.snapshot().await.scan_reverse(all, ROWS_MAX).await.map(values);
        reads.push(("txn reverse scan", found));
        reads
    }

    async fn scan_unbounded(&self, prefix: &str) -> Reads {
        let start = Key::from(prefix.to_owned());
        let raw = self.raw.scan(start.clone().., ROWS_MAX).await.map(values);
        let txn = self.snapshot().await.scan(start.., ROWS_MAX).await.map(values);
        vec![("raw scan", raw), ("txn scan", txn)]
    }
}

fn keys(prefix: &str) -> [Key; 3] {
    ["a", "b", "c"].map(|name| Key::from(format!("{prefix}{name}")))
}

/// The first key after all under a prefix that ends in `/`.
fn end(prefix: &str) -> Key {
    Key::from(format!("{}0", prefix.strip_suffix('/').unwrap()))
}

fn values(pairs: impl IntoIterator<Item = KvPair>) -> Vec<Vec<u8>> {
    pairs.into_iter().map(KvPair::into_value).collect()
}

#[track_caller]
fn assert_done(writes: Writes) {
    for (call, result) in writes {
        assert!(result.is_ok(), "{call}: {result:?}");
    }
}

#[track_caller]
fn assert_found(reads: Reads, value: Option<&str>) {
    for (call, result) in reads {
        let count = if matches!(call, "raw get" | "txn get") { 1 } else { 3 };
        let wanted = value.map_or(Vec::new(), |value| vec![value.as_bytes().to_vec(); count]);
        assert!(result.as_ref().is_ok_and(|found| *found == wanted), "{call}: {result:?}");
    }
}

#[track_caller]
fn assert_refused<T: Debug>(results: Vec<(&str, tikv_client::Result<T>)>) {
    for (call, result) in results {
        let text = format!("{result:?}");
        assert!(result.is_err() && text.contains("CW-AUTH-DENIED"), "{call}: {text}");
    }
}

/// Prewrites `key` with a primary under `hidden/`, commits that primary if asked to, and leaves the other locks.
fn abandon(rig: &Rig, root: &Clients, key: &str, commits: bool) {
    let range = rig.run("root", &["txn", "locate", key, "--output", "json"]).json();
    let number = |value: &Value| value.as_u64().unwrap();
    let (conf_ver, version) = (number(&range["conf_ver"]), number(&range["version"]));
    let id = number(&range["replicas"][0]["id"]);
    let context = Some(Context {
        region_id: number(&range["id"]),
        region_epoch: Some(metapb::RegionEpoch { conf_ver, version }),
        peer: Some(metapb::Peer { id, store_id: 1, ..Default::default() }),
        ..Default::default()
    });
    let now = || rig.wait(root.txn.current_timestamp()).unwrap().version();
    let (mut store, primary) =
        (TikvClient::new(rig.channel(0, Some("root"))), format!("hidden/{key}"));
    let put = |key: String| kvrpcpb::Mutation {
        key: key.into(),
        value: "new".into(),
        ..Default::default()
    };
    let start_version = now();
    let request = kvrpcpb::PrewriteRequest {
        context: context.clone(),
        mutations: vec![put(primary.clone()), put(key.to_owned())],
        primary_lock: primary.clone().into(),
        start_version,
        // A reader must not wait for the lock of a committed transaction to expire.
        lock_ttl: if commits { 600_000 } else { 1 },
        ..Default::default()
    };
    let response = rig.wait(store.kv_prewrite(request)).unwrap().into_inner();
    assert!(response.region_error.is_none() && response.errors.is_empty(), "{response:?}");
    if commits {
        let (keys, commit_version) = (vec![primary.into()], now());
        let request = kvrpcpb::CommitRequest { context, keys, start_version, commit_version };
        let response = rig.wait(store.kv_commit(request)).unwrap().into_inner();
        assert!(response.region_error.is_none() && response.error.is_none(), "{response:?}");
    }
}

fn read_past_hidden_primaries(rig: &Rig, root: &Clients, alice: &Clients, prefix: &str) {
    for (commits, wanted) in [(true, "new"), (false, "old")] {
        for read in ["get", "batch-get", "scan"] {
            let name = format!("{prefix}{commits}-{read}");
            let key = Key::from(name.clone());
            let options = TransactionOptions::new_optimistic();
            rig.wait(root.commit(options, key.clone(), Some("old"))).unwrap();
            abandon(rig, root, &name, commits);
            let mut snapshot = rig.wait(alice.snapshot());
            let found = match read {
                "get" => rig.wait(snapshot.get(key)).map(Vec::from_iter),
                "batch-get" => rig.wait(snapshot.batch_get([key])).map(values),
                _ => {
                    let only = key..Key::from(format!("{name}0"));
                    rig.wait(snapshot.scan(only, ROWS_MAX)).map(values)
                }
            };
            assert_eq!(found.unwrap(), [wanted.as_bytes().to_vec()], "{name}");
        }
    }
}

/// All keys are in the first of two ranges. In the last range, a raw scan of this client that finds fewer rows than its
/// limit starts again at the empty key, which is refused.
#[test]
fn the_rust_client_of_tikv_keeps_to_its_rights() {
    let rig = Rig::cluster(1, "required");
    rig.change_policy(&["user", "create", "alice"]);
    rig.change_policy(&["role", "create", "app"]);
    rig.change_policy(&["user", "grant", "alice", "app"]);
    for space in ["raw", "txn"] {
        for (right, prefix) in [("write", "own/"), ("read", "visible/")] {
            rig.change_policy(&[
                "role", "grant", "app", right, "--space", space, "--prefix", prefix,
            ]);
        }
    }
    rig.change_policy(&["config", "set", "auth", "on"]);
    let (root, alice) = (Clients::connect(&rig, "root"), Clients::connect(&rig, "alice"));

    assert_done(rig.wait(alice.write("own/", "alice")));
    assert_found(rig.wait(alice.read("own/")), Some("alice"));
    assert_refused(rig.wait(alice.scan_unbounded("own/")));
    assert_done(rig.wait(alice.delete("own/")));
    assert_found(rig.wait(alice.read("own/")), None);

    for prefix in ["visible/", "foreign/"] {
        assert_done(rig.wait(root.write(prefix, "root")));
        assert_refused(rig.wait(alice.write(prefix, "alice")));
        assert_refused(rig.wait(alice.delete(prefix)));
        assert_found(rig.wait(root.read(prefix)), Some("root"));
    }
    assert_found(rig.wait(alice.read("visible/")), Some("root"));
    assert_refused(rig.wait(alice.read("foreign/")));

    for prefix in ["own/", "visible/"] {
        read_past_hidden_primaries(&rig, &root, &alice, prefix);
    }
}

#[test]
fn the_rust_client_of_tikv_needs_a_certificate() {
    let rig = Rig::cluster(1, "required");
    let (alice, endpoints) = (rig.certs.user("alice"), vec![rig.address(0).to_owned()]);
    let plain = Config::default().with_timeout(Duration::from_secs(10));
    let secure = plain.clone().with_security(alice.ca, alice.certificate.unwrap(), alice.key);
    rig.wait(async {
        let raw = RawClient::new_with_config(endpoints.clone(), secure.clone()).await.unwrap();
        raw.put(b"k".to_vec(), "raw").await.unwrap();
        assert_eq!(raw.get(b"k".to_vec()).await.unwrap(), Some(b"raw".to_vec()));

        let client = TransactionClient::new_with_config(endpoints.clone(), secure).await.unwrap();
        let mut writer = client.begin_optimistic().await.unwrap();
        writer.put(b"k".to_vec(), "txn").await.unwrap();
        writer.commit().await.unwrap();
        let mut reader = client.begin_optimistic().await.unwrap();
        let read = reader.get(b"k".to_vec()).await;
        reader.rollback().await.unwrap();
        assert_eq!(read.unwrap(), Some(b"txn".to_vec()));

        assert!(RawClient::new_with_config(endpoints.clone(), plain.clone()).await.is_err());
        assert!(TransactionClient::new_with_config(endpoints, plain).await.is_err());
    });
}
