//! A client inside a node calls that node's store and oracle as functions, which saves two hops between tasks each way.

use std::sync::Arc;

use async_trait::async_trait;
use cribwork_types::Timestamp;

use crate::channel::traits::{
    ChannelError, Command, CommandResponse, StoreChannel, UnaryRequest, UnaryResponse,
};

/// The node in which a client runs.
#[async_trait]
pub trait OwnNode: Send + Sync + 'static {
    /// The address of its store.
    fn address(&self) -> &str;

    /// Serves a command of the batch stream.
    async fn execute(&self, command: Command) -> Result<CommandResponse, ChannelError>;

    /// Allocates timestamps, and returns the last. `None` unless the node leads the placement group.
    async fn tso(&self, count: u32) -> Option<Timestamp>;
}

/// The channel to the node's own store. Unary calls are rare, and still use gRPC.
pub(super) struct OwnStore {
    pub(super) node: Arc<dyn OwnNode>,
    pub(super) grpc: Arc<dyn StoreChannel>,
}

#[async_trait]
impl StoreChannel for OwnStore {
    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        self.node.execute(command).await
    }

    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        self.grpc.unary(request).await
    }
}
