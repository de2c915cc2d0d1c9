//! `init`: initialises a new cluster.

use cribwork_types::ClusterId;

use crate::args::Init;
use crate::context::{Context, preflight};
use crate::output::failure::Failure;
use crate::output::print_fields;
use crate::output::shapes::Created;

pub(crate) async fn init(context: &Context, init: Init) -> Result<(), Failure> {
    let admin = context.admin().with_timeout(context.global.init_timeout());
    preflight::check_before_init(context).await?;
    let response = admin.init(init.ranges).await?;
    let cluster = ClusterId(response.cluster_id);
    print_fields(context.global.output, &Created::from(response))?;
    preflight::check_after_init(context, cluster).await;
    Ok(())
}
