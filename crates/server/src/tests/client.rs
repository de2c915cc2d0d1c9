//! A client that sends single requests, so that a test can leave a transaction at any step.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::pdpb::UpdateGcSafePointRequest;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::{Cf, KeyRange, key};
use tonic::transport::Channel;

use super::harness::TestNode;

/// A minimal client of one node.
pub(super) struct Client<'n> {
    pub(super) node: &'n TestNode,
    pub(super) tikv: TikvClient<Channel>,
    pub(super) pd: PdClient<Channel>,
}

impl<'n> Client<'n> {
    pub(super) fn of(node: &'n TestNode) -> Self {
        let (connector, address) = (&node.node().state().connector, node.node().advertised());
        let channel = node.wait(async { connector.connect(address).await }).unwrap();
        Self { node, tikv: TikvClient::new(channel.clone()), pd: PdClient::new(channel) }
    }

    pub(super) fn context(&self, plain: &str) -> Option<Context> {
        let multi = self.node.node().multi().unwrap();
        let range = multi.replica_for_key(&key::encode(plain.as_bytes())).unwrap().descriptor();
        Some(Context {
            region_id: range.id.get(),
            region_epoch: Some(range.epoch.into()),
            peer: Some(range.replicas[0].into()),
            ..Context::default()
        })
    }

    pub(super) fn now(&self) -> u64 {
        self.node.wait(self.node.node().place().unwrap().tso(1)).unwrap().get()
    }

    pub(super) fn prewrite(
        &mut self,
        start: u64,
        key: &str,
        value: &str,
        primary: &str,
    ) -> PrewriteResponse {
        let op = if value.is_empty() { Op::Del } else { Op::Put };
        let mutation = Mutation {
            op: op.into(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..Mutation::default()
        };
        let request = PrewriteRequest {
            context: self.context(key),
            mutations: vec![mutation],
            primary_lock: Bytes::copy_from_slice(primary.as_bytes()),
            start_version: start,
            lock_ttl: 1,
            ..PrewriteRequest::default()
        };
        self.node.wait(self.tikv.kv_prewrite(request)).unwrap().into_inner()
    }

    pub(super) fn commit(&mut self, start: u64, key: &str) -> u64 {
        let commit_version = self.now();
        let request = CommitRequest {
            context: self.context(key),
            start_version: start,
            keys: vec![Bytes::copy_from_slice(key.as_bytes())],
            commit_version,
        };
        let answer = self.node.wait(self.tikv.kv_commit(request)).unwrap().into_inner();
        assert_eq!((answer.error, answer.region_error), (None, None));
        commit_version
    }

    /// Writes one key in its own transaction, and returns the commit timestamp.
    pub(super) fn put(&mut self, key: &str, value: &str) -> u64 {
        let start = self.now();
        assert_eq!(self.prewrite(start, key, value, key).errors, []);
        self.commit(start, key)
    }

    pub(super) fn get(&mut self, key: &str, version: u64) -> GetResponse {
        let (context, key) = (self.context(key), Bytes::copy_from_slice(key.as_bytes()));
        let request = GetRequest { context, key, version, ..GetRequest::default() };
        self.node.wait(self.tikv.kv_get(request)).unwrap().into_inner()
    }

    pub(super) fn raise_safe_point(&mut self, safe_point: u64) -> u64 {
        let request = UpdateGcSafePointRequest { header: None, safe_point };
        let answer = self.node.wait(self.pd.update_gc_safe_point(request)).unwrap();
        answer.into_inner().new_safe_point
    }

    /// Counts the rows of a column family.
    pub(super) fn rows(&self, cf: Cf) -> usize {
        let snapshot = self.node.node().state().engine.snapshot();
        let mut cursor = snapshot.cursor(cf, &KeyRange::all());
        let (mut rows, mut found) = (0, cursor.seek_to_first().unwrap());
        while found {
            rows += 1;
            found = cursor.next().unwrap();
        }
        rows
    }
}
