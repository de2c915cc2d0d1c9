//! The node's ports, and the services that need the state of the whole node.
//!
//! - `grpc`: the gRPC port. It also mounts the services of `cribwork-kv`, `cribwork-pd` and the transport.
//! - `init_service`: the admin service before the node is a member.
//! - `node_service`: calls between nodes. `tunnel_service`: connections that two other nodes make through this one.
//! - `coordinator`: whole transactions for callers without an SDK.
//! - `monitor_service`: the node's health report.
//! - `inspect_service`: what the console shows of the node.
//! - `security_service`, `policy_change`: the security policy, and how it is changed.
//! - `admission`: the layer that checks every gRPC call. `privileged`: those that need a cluster right.
//! - `relaying`: the layer that passes a call on to the member that it names.
//! - `pd_http`: PD's HTTP API, on the gRPC port.
//! - `http`: the HTTP port.
//! - `etcd_host`: what the ports of `cribwork-etcdport` need from the node.

mod admission;
pub(crate) mod coordinator;
mod etcd_host;
pub(crate) mod grpc;
pub(crate) mod http;
mod init_service;
mod inspect_service;
mod monitor_service;
mod node_service;
mod pd_http;
mod policy_change;
pub(crate) mod privileged;
mod relaying;
pub(crate) mod security_service;
mod tunnel_service;
pub(crate) mod wrong_port;

use cribwork_pd::InitHook;
use cribwork_placement::BootstrapPlan;
use cribwork_rpc::ServerError;
use cribwork_types::{ClusterId, StoreId};

/// The requests that make a node a member of a cluster. The `node` folder implements them.
#[tonic::async_trait]
pub(crate) trait BootstrapHook: InitHook {
    /// Makes the node `store` of the planned cluster. Idempotent, and completes even if the caller is cancelled.
    async fn accept_plan(
        &self,
        cluster: ClusterId,
        store: StoreId,
        plan: BootstrapPlan,
    ) -> Result<(), ServerError>;
}
