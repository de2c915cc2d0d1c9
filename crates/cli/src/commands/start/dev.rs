//! What `dev` adds to `start`: the node initialises a single-node cluster, and serves the etcd API.

use std::net::SocketAddr;

use cribwork_server::{Config, EtcdConfig, RunningNode};
use cribwork_types::namespace::Name;

use crate::output::failure::Failure;
use crate::output::logging;

/// The address at which etcd's clients look for a server by default.
const ETCD_ADDRESS: &str = "127.0.0.1:2379";

/// Gives the namespace `default` a port, unless it has one.
pub(super) fn serve_etcd(etcd: &mut EtcdConfig) {
    let is_listed = etcd.namespaces.iter().any(|it| it.name.as_str() == Name::DEFAULT);
    if etcd.listen.is_none() && !is_listed {
        etcd.listen = Some(ETCD_ADDRESS.to_owned());
        etcd.falls_back_to_free_port = true;
    }
}

/// Prints a status line if the node could not bind [`ETCD_ADDRESS`].
pub(super) fn announce_fallback(node: &RunningNode, etcd: &EtcdConfig) {
    let has_it = |(name, address): &(Name, SocketAddr)| {
        name.as_str() == Name::DEFAULT && address.to_string() == ETCD_ADDRESS
    };
    if etcd.falls_back_to_free_port && !node.etcd_addrs().iter().any(has_it) {
        logging::status(&format!(
            "{ETCD_ADDRESS} is taken, so the etcd API uses a free port; choose one with --etcd-listen"
        ));
    }
}

/// Rejects a join list, which would make the node initialise other nodes too.
pub(super) fn check(config: &Config) -> Result<(), Failure> {
    if config.join.is_empty() {
        return Ok(());
    }
    let hint = "remove join from the file, or use `cribwork start` and `cribwork init`";
    Err(Failure::usage("dev runs a single node, but the configuration file sets join", hint))
}

/// Initialises the node if its store is empty, and prints a status line once it is ready.
pub(super) async fn prepare(node: &RunningNode) -> Result<(), Failure> {
    if node.identity().is_none() {
        node.init(1).await?;
    }
    node.wait_ready().await;
    let endpoint = node.advertised();
    let example = format!("cribwork txn put greeting hello --endpoints {endpoint}");
    logging::status(&format!("ready: try `{example}`"));
    Ok(())
}
