//! Scenario tests of client routing while ranges change, read from `tests/scenarios`. Blocks are separated by blank
//! lines; each has commands, a line `----` and their output. `CRIBWORK_REWRITE=1` rewrites the output.
//!
//! ```text
//! cluster f m       ranges 1, 2 and 3 with these bounds, on stores 1 to 3, led by store 1; the cache is empty
//! split 1 c 4       splits range 1 at c; the right part is range 4
//! merge 1           merges range 1 with its right neighbour
//! lead 1 2          store 2 becomes the leader of range 1
//! send a            the client retries a request for the key a until it is served
//! hear 1 2          the client receives the descriptor of range 1 at version 2
//! fail 1            store 1 does not respond to the client
//! routes            prints the client's cache
//! ```

// The lint exempts test functions but not their helpers.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_router::{
    ClientCache, EpochNeed, Inserted, LeaderUpdate, RangeMap, check_epoch, merge, split,
};
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    StoreId, key,
};

/// Attempts after which a request should have been served.
const ATTEMPTS_MAX: usize = 8;

/// Maximum descriptors in an epoch mismatch error.
const CURRENT_MAX: usize = 16;

#[test]
fn stories() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scenarios");
    let rewrite = std::env::var_os("CRIBWORK_REWRITE").is_some();
    let mut count = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        let actual = run_file(&text);
        if rewrite {
            std::fs::write(&path, &actual).unwrap();
        } else {
            assert_eq!(text, actual, "{} (CRIBWORK_REWRITE=1 rewrites it)", path.display());
        }
        count += 1;
    }
    assert!(count >= 4, "{count} stories found");
}

fn run_file(text: &str) -> String {
    let mut world = World::default();
    let mut actual = Vec::new();
    for block in text.trim_end().split("\n\n") {
        let commands = block.split_once("----").map_or(block, |(commands, _)| commands).trim_end();
        let mut out = String::new();
        for line in commands.lines().filter(|line| !line.starts_with('#')) {
            world.run(line, &mut out);
        }
        match out.is_empty() {
            true => actual.push(commands.to_owned()),
            false => actual.push(format!("{commands}\n----\n{}", out.trim_end())),
        }
    }
    actual.join("\n\n") + "\n"
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("no number: {word}"))
}

fn encoded(key: &str) -> Bytes {
    Bytes::from(key::encode(key.as_bytes()))
}

/// A bound as it was given; `-` for none.
fn plain(bound: &Bytes) -> String {
    match bound.is_empty() {
        true => "-".to_owned(),
        false => String::from_utf8(key::decode(bound).unwrap()).unwrap(),
    }
}

fn replica_id(range: u64, store: StoreId) -> ReplicaId {
    ReplicaId(10 * range + store.get())
}

/// The cluster's state and a client's cache.
#[derive(Default)]
struct World {
    /// Every range and its leader, as the cluster has them.
    directory: RangeMap,
    /// All past and current descriptors.
    history: Vec<Arc<RangeDescriptor>>,
    client: ClientCache,
}

impl World {
    fn run(&mut self, line: &str, out: &mut String) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["cluster", ref bounds @ ..] => self.found(bounds),
            ["split", range, at, right] => self.split(RangeId(number(range)), at, number(right)),
            ["merge", range] => self.merge(RangeId(number(range))),
            ["lead", range, store] => self.lead(RangeId(number(range)), StoreId(number(store))),
            ["send", key] => self.send(key, out),
            ["hear", range, version] => self.hear(RangeId(number(range)), number(version), out),
            ["fail", store] => self.client.on_store_failed(StoreId(number(store))),
            ["routes"] => self.routes(out),
            _ => panic!("unknown command: {line}"),
        }
    }

    /// Adds or replaces a range in the cluster.
    fn change(&mut self, range: RangeDescriptor) {
        let range = Arc::new(range);
        self.history.push(range.clone());
        let inserted = self.directory.insert(range);
        assert!(matches!(inserted, Inserted::Applied { .. }), "{inserted:?}");
    }

    fn found(&mut self, bounds: &[&str]) {
        let bounds: Vec<Bytes> = bounds.iter().map(|bound| encoded(bound)).collect();
        let starts = std::iter::once(Bytes::new()).chain(bounds.clone());
        let ends = bounds.into_iter().chain([Bytes::new()]);
        for ((start, end), id) in starts.zip(ends).zip(1..) {
            let replica = |store| ReplicaDescriptor {
                id: replica_id(id, store),
                store,
                role: ReplicaRole::Voter,
            };
            self.change(RangeDescriptor {
                id: RangeId(id),
                span: KeyRange { start, end },
                epoch: RangeEpoch::INITIAL,
                replicas: [1, 2, 3].map(StoreId).map(replica).to_vec(),
            });
            self.lead(RangeId(id), StoreId(1));
        }
        self.directory.check_tiling().unwrap();
    }

    fn split(&mut self, range: RangeId, at: &str, right: u64) {
        let parent = self.directory.get_by_id(range).unwrap().clone();
        let stores = parent.descriptor.replicas.iter().map(|replica| replica.store);
        let replicas: Vec<_> = stores.map(|store| (store, replica_id(right, store))).collect();
        let halves = split(&parent.descriptor, &encoded(at), RangeId(right), &replicas).unwrap();
        self.change(halves.0);
        self.change(halves.1);
        // As in a real split, the new range's leader is on the store that leads its parent.
        self.lead(RangeId(right), parent.leader.unwrap().store);
        self.directory.check_tiling().unwrap();
    }

    fn merge(&mut self, range: RangeId) {
        let left = self.directory.get_by_id(range).unwrap().descriptor.clone();
        let right = self.directory.get(&left.span.end).unwrap().descriptor.clone();
        self.change(merge(&left, &right).unwrap());
        self.directory.check_tiling().unwrap();
    }

    fn lead(&mut self, range: RangeId, store: StoreId) {
        let entry = self.directory.get_by_id(range).unwrap();
        let (leader, term) = (entry.descriptor.replica_on(store), entry.term + 1);
        let updated = self.directory.update_leader(range, leader, term);
        assert_eq!(updated, LeaderUpdate::Changed);
    }

    /// Routes and sends a request, and updates the cache from routing errors, as a client does.
    fn send(&mut self, key: &str, out: &mut String) {
        let encoded = encoded(key);
        for _ in 0..ATTEMPTS_MAX {
            let Some(route) = self.client.route(&encoded) else {
                let entry = self.directory.get(&encoded).unwrap();
                self.client.insert(entry.descriptor.clone(), entry.leader);
                writeln!(out, "{key}: asks the directory").unwrap();
                continue;
            };
            let (range, epoch) = (route.descriptor.id, route.descriptor.epoch);
            // Without a known leader, ask any replica.
            let to = route.leader.or(route.descriptor.replicas.last().copied()).unwrap();
            write!(out, "{key}: range {range}, store {}: ", to.store).unwrap();
            let Some(entry) = self.directory.get_by_id(range) else {
                writeln!(out, "it is gone").unwrap();
                self.client.on_gone(range);
                continue;
            };
            let leader = entry.leader.unwrap();
            if leader != to {
                writeln!(out, "store {} leads it", leader.store).unwrap();
                self.client.on_not_leader(range, epoch, Some(leader));
            } else if check_epoch(&entry.descriptor, epoch, EpochNeed::Version).is_err() {
                writeln!(out, "it has changed").unwrap();
                let current = self.directory.scan(&route.descriptor.span, CURRENT_MAX);
                let current = current.map(|entry| entry.descriptor.as_ref().clone()).collect();
                self.client.on_epoch_changed(range, current);
            } else {
                assert!(entry.descriptor.span.contains(&encoded), "{key} is not in range {range}");
                return writeln!(out, "served").unwrap();
            }
        }
        panic!("{key} finds no way:\n{out}");
    }

    fn hear(&mut self, range: RangeId, version: u64, out: &mut String) {
        let was = |it: &&Arc<RangeDescriptor>| it.id == range && it.epoch.version == version;
        let actual = self.history.iter().find(was).expect("a version that there was").clone();
        let outcome = match self.client.insert(actual, None) {
            Inserted::Applied { replaced } if replaced.is_empty() => "learnt".to_owned(),
            Inserted::Applied { replaced } => {
                let ids = replaced.iter().map(|entry| entry.descriptor.id.to_string());
                format!("learnt, in place of {}", ids.collect::<Vec<_>>().join(" and "))
            }
            Inserted::Unchanged => "known".to_owned(),
            Inserted::Stale { current } => {
                format!("older than range {} version {}", current.id, current.epoch.version)
            }
            Inserted::Empty => "no range".to_owned(),
        };
        writeln!(out, "range {range} version {version}: {outcome}").unwrap();
    }

    fn routes(&self, out: &mut String) {
        let mut ids: Vec<RangeId> = self.history.iter().map(|range| range.id).collect();
        ids.sort_unstable();
        ids.dedup();
        for route in ids.into_iter().filter_map(|id| self.client.route_by_id(id)) {
            let RangeDescriptor { id, span, epoch, .. } = &*route.descriptor;
            let (start, end, version) = (plain(&span.start), plain(&span.end), epoch.version);
            let leader = match route.leader {
                Some(leader) => format!("led by store {}", leader.store),
                None => "no leader known".to_owned(),
            };
            writeln!(out, "range {id} [{start}, {end}) version {version}, {leader}").unwrap();
        }
    }
}
