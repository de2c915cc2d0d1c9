//! Lets the node's leaders use its client to have reads checked in other ranges.

use cribwork_client::coordinator::check_reads;
use cribwork_kv::RemoteReads;
use cribwork_proto::read_check::{Checked, RemoteCheck};

use super::clients::Clients;

#[tonic::async_trait]
impl RemoteReads for Clients {
    async fn check(&self, check: RemoteCheck) -> Checked {
        match self.get("").await {
            Ok(outside) => check_reads(&outside.client, check).await,
            Err(_) => Checked::Declined,
        }
    }
}
