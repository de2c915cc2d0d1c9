//! `init`: initialises a new cluster.

use cribwork_client::Probed;
use cribwork_types::ClusterId;
use serde_json::json;

use crate::args::Init;
use crate::context::{Context, preflight};
use crate::output::failure::Failure;
use crate::output::shapes::Created;
use crate::output::{note, print_fields};

const ALREADY_INITIALISED: &str = "CW-SERVER-ALREADY-INITIALISED";
/// An operator of this many nodes may expect them to survive two failures, as etcd's members do.
const NODES_FOR_TWO_FAILURES: u32 = 5;
const ONE_FAILURE_NOTE: &str = "with 3 replicas, each range and etcd namespace survives only one failure; \
     to survive two, run `cribwork config set replication_factor 5`";

pub(crate) async fn init(context: &Context, init: Init) -> Result<(), Failure> {
    let admin = context.admin().with_timeout(context.global.init_timeout());
    preflight::check_before_init(context).await?;
    // Even `--if-needed` sends the request to a member, which may have an interrupted `init` to finish.
    let response = match admin.init(init.ranges).await.map_err(Failure::from) {
        Err(failure) if init.if_needed && failure.code == ALREADY_INITIALISED => {
            return print_existing(context).await;
        }
        outcome => outcome?,
    };
    let cluster = ClusterId(response.cluster_id);
    let stores = response.stores;
    print_fields(context.global.output, &Created::from(response))?;
    if stores >= NODES_FOR_TWO_FAILURES {
        note(&context.global, ONE_FAILURE_NOTE);
    }
    preflight::check_after_init(context, cluster).await;
    Ok(())
}

/// Prints the id of the existing cluster. Its size is left out, because only a quorum could report it.
async fn print_existing(context: &Context) -> Result<(), Failure> {
    note(&context.global, "the cluster is already initialised; nothing was changed");
    let (admin, mut cluster_id) = (context.admin(), None);
    for endpoint in &context.global.endpoints {
        if let Probed::Member(cluster) = admin.probe(endpoint).await {
            cluster_id = Some(cluster.get());
            break;
        }
    }
    print_fields(context.global.output, &json!({ "cluster_id": cluster_id }))
}
