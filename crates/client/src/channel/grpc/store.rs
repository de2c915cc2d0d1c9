//! A store over gRPC: one lazily opened batch stream, and unary calls.

use std::sync::Arc;

use async_trait::async_trait;
use cribwork_proto::addressee::Addressed;
use cribwork_proto::cribwork::txn::txn_client::TxnClient;
use cribwork_proto::is_planned_stop;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::Runtime;
use parking_lot::RwLock;

use super::batch::{BatchStream, Batcher, Receiver};
use super::metered::Metered;
use super::permanent::{is_too_large, proxy_refusal, stream_refusal};
use super::{RESPONSE_BYTES_MAX, chain, channel_error};
use crate::channel::{
    ChannelError, Command, CommandResponse, StoreChannel, UnaryRequest, UnaryResponse,
};

pub(super) struct GrpcStore {
    /// The connection of `client` and `txn`.
    channel: Metered,
    client: TikvClient<Metered>,
    txn: TxnClient<Metered>,
    runtime: Arc<dyn Runtime>,
    stream: RwLock<Option<Arc<BatchStream>>>,
}

impl GrpcStore {
    pub(super) fn new(channel: Addressed, runtime: Arc<dyn Runtime>) -> Self {
        let channel = Metered::new(channel);
        let txn = TxnClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        #[allow(clippy::disallowed_methods, reason = "a channel passes on whole responses")]
        let client = TikvClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Self { channel, client, txn, runtime, stream: RwLock::default() }
    }

    /// Accepts responses that the store has compressed with one of `encodings`.
    pub(super) fn accepting(self, encodings: &[tonic::codec::CompressionEncoding]) -> Self {
        let client = encodings.iter().copied().fold(self.client, TikvClient::accept_compressed);
        Self { client, ..self }
    }

    fn stream(&self) -> Arc<BatchStream> {
        let is_open = |stream: &Arc<BatchStream>| !stream.is_closed();
        if let Some(stream) = self.stream.read().clone().filter(is_open) {
            return stream;
        }
        let mut slot = self.stream.write();
        if let Some(stream) = slot.clone().filter(is_open) {
            return stream;
        }
        let (stream, batcher) = BatchStream::new();
        self.runtime.spawn(Box::pin(run(self.client.clone(), batcher, stream.receiver())));
        slot.insert(Arc::new(stream)).clone()
    }
}

/// Drives the stream until it ends. Callers do not wait for the stream to open, because some servers send no headers
/// before the first request.
async fn run(mut client: TikvClient<Metered>, batcher: Batcher, receiver: Receiver) {
    let mut responses = match client.batch_commands(batcher).await {
        Err(status) if let Some(refusal) = stream_refusal(&status) => {
            return receiver.refuse(refusal);
        }
        Ok(responses) => responses.into_inner(),
        Err(status) => return receiver.close(&chain(&status)),
    };
    let why = loop {
        match responses.message().await {
            Ok(Some(batch)) => receiver.deliver(batch),
            Ok(None) => break "the store ended the stream".to_owned(),
            Err(status) if is_planned_stop(&status) => {
                return receiver.close_unread(status.message());
            }
            Err(status) if is_too_large(&status) => {
                return receiver.close_too_large(status.message());
            }
            // tonic reads the error page of a proxy as the first message.
            Err(status)
                if proxy_refusal(&status).is_some()
                    && let Some(refusal) = stream_refusal(&status) =>
            {
                return receiver.refuse(refusal);
            }
            Err(status) => break chain(&status),
        }
    };
    receiver.close(&why);
}

#[async_trait]
impl StoreChannel for GrpcStore {
    fn received_bytes(&self) -> u64 {
        self.channel.received_bytes()
    }

    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        self.stream().call(command).await
    }

    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        let mut client = self.client.clone();
        let response = match request {
            UnaryRequest::RawCompareAndSwap(request) => client
                .raw_compare_and_swap(request)
                .await
                .map(|response| UnaryResponse::RawCompareAndSwap(response.into_inner())),
            UnaryRequest::RawGetKeyTtl(request) => client
                .raw_get_key_ttl(request)
                .await
                .map(|response| UnaryResponse::RawGetKeyTtl(response.into_inner())),
            UnaryRequest::RawChecksum(request) => client
                .raw_checksum(request)
                .await
                .map(|response| UnaryResponse::RawChecksum(response.into_inner())),
            UnaryRequest::UnsafeDestroyRange(request) => client
                .unsafe_destroy_range(request)
                .await
                .map(|response| UnaryResponse::UnsafeDestroyRange(response.into_inner())),
            UnaryRequest::SplitRegion(request) => client
                .split_region(request)
                .await
                .map(|response| UnaryResponse::SplitRegion(response.into_inner())),
            UnaryRequest::Refresh(request) => {
                let mut client = self.txn.clone();
                let response = client.refresh(request).await;
                response.map(|response| UnaryResponse::Refresh(response.into_inner()))
            }
            UnaryRequest::Traces(request) => {
                let mut client = self.txn.clone();
                let response = client.traces(request).await;
                response.map(|response| UnaryResponse::Traces(response.into_inner()))
            }
        };
        response.map_err(channel_error)
    }
}
