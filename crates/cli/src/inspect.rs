//! Commands that report the state of the cluster and its nodes.

use crate::args::Inspect;
use crate::failure::Failure;
use crate::output::{print, print_fields};
use crate::run::Context;
use crate::shapes::{Node, Status, nodes_table};

pub(crate) async fn inspect(context: &Context, command: Inspect) -> Result<(), Failure> {
    match command {
        Inspect::Status => status(context).await,
        Inspect::Nodes => nodes(context).await,
    }
}

async fn status(context: &Context) -> Result<(), Failure> {
    let status = context.admin().status().await?;
    print_fields(context.global.output, &Status::from(status))
}

async fn nodes(context: &Context) -> Result<(), Failure> {
    let nodes = context.admin().nodes().await?;
    let nodes: Vec<_> = nodes.into_iter().map(Node::from).collect();
    print(context.global.output, &nodes, nodes_table)
}
