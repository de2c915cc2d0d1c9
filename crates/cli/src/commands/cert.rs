//! `cert`. This file issues certificates; `files` inspects them, and `cluster` needs a running cluster.

mod cluster;
mod files;

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cribwork_tls::NODE;
use cribwork_tls::issue::{self, Terms};
use serde::Serialize;

use crate::args::{Cert, Validity};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{print, table};

#[derive(Serialize)]
struct Written {
    written: Vec<String>,
}

pub(crate) async fn cert(context: &Context, command: Cert) -> Result<(), Failure> {
    let files = &context.global.certificates;
    let written = match command {
        Cert::Revoke(flags) => {
            let change = cluster::change(context, flags)?;
            return within(context, Kind::Write, cluster::revoke(context, change)).await;
        }
        Cert::List { revoked: true } => {
            return within(context, Kind::Read, cluster::revoked(context)).await;
        }
        Cert::List { revoked: false } => return files::list(context, directory(context)?),
        Cert::Check { host } => return files::check(context, directory(context)?, host.as_deref()),
        Cert::Init { lifetime } => issue::authorities(
            directory(context)?,
            terms(context, Validity { lifetime, renew: false }),
        )?,
        Cert::Node { hosts, validity } => {
            directory(context)?;
            issue::node(&files.named(NODE)?, &hosts, terms(context, validity))?
        }
        Cert::User { name, validity } => {
            directory(context)?;
            issue::user(&files.named(&name)?, &name, terms(context, validity))?
        }
    };
    print_written(context, &written)
}

fn directory(context: &Context) -> Result<&Path, Failure> {
    let missing = || Failure::usage("no certificate directory is given", "pass --certs-dir DIR");
    context.global.certificates.certs_dir.as_deref().ok_or_else(missing)
}

fn terms(context: &Context, Validity { lifetime, renew }: Validity) -> Terms {
    Terms { now: UNIX_EPOCH + Duration::from_millis(context.runtime.wall_ms()), lifetime, renew }
}

fn print_written(context: &Context, paths: &[PathBuf]) -> Result<(), Failure> {
    let written = paths.iter().map(|path| path.display().to_string()).collect();
    print(context.global.output, &Written { written }, |it| {
        let mut rows = table(["WRITTEN"]);
        rows.add_rows(it.written.iter().map(|path| [path]));
        rows
    })
}
