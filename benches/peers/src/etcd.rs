//! The part of etcd's API (`etcdserverpb`) that the loads need. Field numbers are those of etcd's `rpc.proto` and
//! `kv.proto`; other fields are left out, and skipped on decoding.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// How long to look for a leader before giving up.
const LEADER_WAIT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// As long as `cribwork` commands wait; a request over it counts as an error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// etcd's default limit on the operations of one transaction.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// `Compare.CompareTarget.MOD`.
const TARGET_MOD_REVISION: i32 = 2;

/// A stored key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    key_values: Vec<KeyValue>,
}

/// A test for equality, which is the default of the omitted field `result`.
#[derive(Clone, PartialEq, prost::Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

/// Exactly one field is set.
#[derive(Clone, PartialEq, prost::Message)]
struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeResponse>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    responses: Vec<ResponseOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Empty {}

#[derive(Clone, PartialEq, prost::Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// One HTTP/2 connection to one member. Clones share it.
#[derive(Clone)]
pub struct Client {
    grpc: Grpc<Channel>,
}

impl Client {
    async fn connect(address: &str) -> anyhow::Result<Client> {
        let channel = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .tcp_nodelay(true)
            .connect()
            .await
            .with_context(|| format!("cannot connect to {address}"))?;
        Ok(Client { grpc: Grpc::new(channel) })
    }

    /// Acknowledged once a quorum has persisted the write.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), Status> {
        let _: Empty = self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await?;
        Ok(())
    }

    /// Whether the key exists. Like all reads here, it is linearizable.
    pub async fn get(&mut self, key: Bytes) -> Result<bool, Status> {
        Ok(!self.scan(key, Bytes::new()).await?.is_empty())
    }

    /// Reads the keys from `key` up to `range_end`, or only `key` if that is empty.
    pub async fn scan(&mut self, key: Bytes, range_end: Bytes) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest { key, range_end };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(found.key_values)
    }

    /// Reads those of `keys` that exist, at one revision and in the given order.
    pub async fn get_many(&mut self, keys: &[Bytes]) -> Result<Vec<KeyValue>, Status> {
        let read = |key: &Bytes| RequestOp {
            range: Some(RangeRequest { key: key.clone(), range_end: Bytes::new() }),
            put: None,
        };
        let done = self.txn(Vec::new(), keys.iter().map(read).collect()).await?;
        let ranges = done.responses.into_iter().filter_map(|response| response.range);
        Ok(ranges.flat_map(|range| range.key_values).collect())
    }

    /// Writes all `pairs` atomically, unless a key of `read` has changed. Returns whether it wrote them.
    pub async fn put_if_unchanged(
        &mut self,
        read: &[KeyValue],
        pairs: &[(Bytes, Bytes)],
    ) -> Result<bool, Status> {
        let unchanged = |read: &KeyValue| Compare {
            target: TARGET_MOD_REVISION,
            key: read.key.clone(),
            mod_revision: Some(read.mod_revision),
        };
        let put = |(key, value)| RequestOp { range: None, put: Some(PutRequest { key, value }) };
        let puts = pairs.iter().cloned().map(put).collect();
        Ok(self.txn(read.iter().map(unchanged).collect(), puts).await?.succeeded)
    }

    async fn txn(
        &mut self,
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
    ) -> Result<TxnResponse, Status> {
        self.call("/etcdserverpb.KV/Txn", TxnRequest { compare, success }).await
    }

    async fn is_leader(&mut self) -> Result<bool, Status> {
        let status: StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", Empty {}).await?;
        let member = status.header.map_or(0, |header| header.member_id);
        Ok(member != 0 && status.leader == member)
    }

    async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + 'static,
        A: prost::Message + Default + 'static,
    {
        self.grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<Q, A>::default();
        let path = PathAndQuery::from_static(path);
        Ok(self.grpc.unary(Request::new(request), path, codec).await?.into_inner())
    }
}

/// Opens `each` connections to every address. They are interleaved, so that neighbours go to different members.
pub async fn connect(addresses: &[String], each: u32) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    for _ in 0..each {
        for address in addresses {
            clients.push(Client::connect(address).await?);
        }
    }
    Ok(clients)
}

/// The address of the leader, waiting for one to be elected.
pub async fn find_leader(addresses: &[String]) -> anyhow::Result<String> {
    let start = Instant::now();
    while start.elapsed() < LEADER_WAIT {
        for address in addresses {
            if let Ok(mut client) = Client::connect(address).await
                && client.is_leader().await.unwrap_or(false)
            {
                return Ok(address.clone());
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    bail!("no member of {} leads after {LEADER_WAIT:?}", addresses.join(","))
}
