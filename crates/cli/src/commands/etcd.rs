//! `etcd`: the cluster's etcd namespaces.
//!
//! - `list`, `import`, `delete`, `users`: the commands.
//! - `file`: imports a snapshot file.
//! - `source`: reads a running etcd.
//! - `dial`: connects to its members.

mod delete;
pub(super) mod dial;
mod file;
mod import;
mod list;
mod source;
mod users;

use crate::args::Etcd;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

pub(crate) async fn etcd(context: &Context, command: Etcd) -> Result<(), Failure> {
    match command {
        Etcd::List => within(context, Kind::Read, list::list(context)).await,
        Etcd::Users(flags) => within(context, Kind::Stream, users::users(context, &flags)).await,
        Etcd::Delete { namespace } => {
            within(context, Kind::Stream, delete::delete(context, namespace.as_str())).await
        }
        Etcd::Import(flags) if flags.cancel => {
            within(context, Kind::Stream, import::cancel(context, flags.namespace.as_str())).await
        }
        Etcd::Import(flags) => {
            if let Some(path) = flags.file() {
                return within(context, Kind::Stream, file::import(context, path, &flags)).await;
            }
            let source = source::Source::new(context, &flags)?;
            let import = import::import(context, &source, flags.namespace.as_str(), flags.replace);
            within(context, Kind::Stream, import).await
        }
    }
}
