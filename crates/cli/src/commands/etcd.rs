//! `etcd`: the cluster's etcd namespaces.
//!
//! - `list`, `import`, `delete`, `users`: the commands.
//! - `file`: imports a snapshot file.
//! - `replace`: what a namespace loses when it is emptied.

mod delete;
mod file;
mod import;
mod list;
pub(super) mod replace;
mod users;

use cribwork_transfer::etcd::Source;

use crate::args::Etcd;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

pub(crate) async fn etcd(context: &Context, command: Etcd) -> Result<(), Failure> {
    match command {
        Etcd::List => within(context, Kind::Read, list::list(context)).await,
        Etcd::Users(flags) => {
            let plan = users::plan(context, &flags);
            flags.consent.guard(context, Kind::Stream, plan, users::users(context, &flags)).await
        }
        Etcd::Delete { namespace, consent } => {
            let name = namespace.as_str();
            consent
                .guard(
                    context,
                    Kind::Stream,
                    delete::plan(context, name),
                    delete::delete(context, name),
                )
                .await
        }
        Etcd::Import(flags) if flags.cancel => {
            let name = flags.namespace.as_str();
            let plan = import::plan_cancel(context, name);
            flags.consent.guard(context, Kind::Stream, plan, import::cancel(context, name)).await
        }
        Etcd::Import(flags) => {
            if let Some(path) = flags.file() {
                return within(context, Kind::Stream, file::import(context, path, &flags)).await;
            }
            let source = Source::new(&context.runtime, context.global.timeout(), &flags.source)?;
            within(context, Kind::Stream, import::import(context, &source, &flags)).await
        }
    }
}
