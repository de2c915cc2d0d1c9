//! What `dev` adds to `start`: the node initialises a single-node cluster.

use std::time::Duration;

use cribwork_client::tls::{Paths, TlsDial};
use cribwork_client::{AdminClient, ClientOptions};
use cribwork_server::{Config, RunningNode};

use crate::output::failure::Failure;
use crate::output::logging;

/// Rejects a join list, which would make the node initialise other nodes too.
pub(super) fn check(config: &Config) -> Result<(), Failure> {
    if config.join.is_empty() {
        return Ok(());
    }
    let hint = "remove join from the file, or use `cribwork start` and `cribwork init`";
    Err(Failure::usage("dev runs a single node, but the configuration file sets join", hint))
}

/// Initialises the node if its store is empty, and prints a status line once it is ready.
pub(super) async fn prepare(
    node: &RunningNode,
    paths: Option<Paths>,
    timeout: Duration,
) -> Result<(), Failure> {
    if node.identity().is_none() {
        node.init(1).await?;
        node.wait_ready().await;
        // With the default replication factor, every range would count as under-replicated.
        let admin = match paths.map(TlsDial::new).transpose()? {
            // The certificate covers the advertised host, but perhaps not the bound one.
            Some(tls) => AdminClient::from_tls(ClientOptions::new([node.advertised()]), tls)?,
            None => {
                AdminClient::new(ClientOptions::new([node.grpc_addr().to_string()]), node.runtime())
            }
        };
        admin.with_timeout(timeout).config("replication_factor", Some("1")).await?;
    }
    node.wait_ready().await;
    let endpoint = node.advertised();
    logging::status(&format!("ready: try `cribwork kv put greeting hello --endpoints {endpoint}`"));
    Ok(())
}
