//! `cert`. This file issues certificates; `renewal` decides whether they keep their keys, `files` inspects them, and
//! `cluster` needs a running cluster.

mod cluster;
mod files;
mod renewal;

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cribwork_tls::issue::{self, Terms};
use cribwork_tls::{CertificateInfo, NODE, Paths, read_certificates, read_expiries};
use cribwork_types::mutant;
use serde::Serialize;

use crate::args::{Cert, Validity};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{print, table, warn};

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
            terms(context, Validity { lifetime, renew: false, new_key: false }),
        )?,
        Cert::Node { hosts, validity } => {
            directory(context)?;
            check_owner(context, |old| !old.hosts.is_empty())?;
            let paths = files.named(NODE)?;
            let written = match replaces_key(context, &paths, validity).await {
                true => issue::node_with_new_key(&paths, &hosts, terms(context, validity))?,
                false => issue::node(&paths, &hosts, terms(context, validity))?,
            };
            warn_of_early_expiry(context, &paths, &paths.ca);
            written
        }
        Cert::User { name, validity } => {
            directory(context)?;
            check_owner(context, |old| old.name == name)?;
            let paths = files.named(&name)?;
            let written = match replaces_key(context, &paths, validity).await {
                true => issue::user_with_new_key(&paths, &name, terms(context, validity))?,
                false => issue::user(&paths, &name, terms(context, validity))?,
            };
            warn_of_early_expiry(context, &paths, &paths.users_ca);
            written
        }
    };
    print_written(context, &written)
}

/// Refuses to overwrite another owner's certificate. `--tls-cert` often comes from the environment, where it names the
/// operator's own.
fn check_owner(
    context: &Context,
    is_same: impl Fn(&CertificateInfo) -> bool,
) -> Result<(), Failure> {
    let Some(path) = &context.global.certificates.tls_cert else { return Ok(()) };
    match read_certificates(path).as_deref() {
        Ok([old, ..]) if !is_same(old) => Err(Failure::usage(
            format!("this would replace {}, the certificate of {:?}", path.display(), old.name),
            "leave out --tls-cert and --tls-key, and unset CRIBWORK_TLS_CERT and CRIBWORK_TLS_KEY",
        )),
        _ => Ok(()),
    }
}

async fn replaces_key(context: &Context, paths: &Paths, validity: Validity) -> bool {
    let checks = validity.renew && !mutant!("tls-renews-revoked-key");
    validity.new_key || checks && renewal::needs_new_key(context, paths).await
}

/// Warns if the new certificate of `paths` outlives one of its `authorities`.
fn warn_of_early_expiry(context: &Context, paths: &Paths, authorities: &Path) {
    let expiries = paths.certificate.as_deref().and_then(|it| read_expiries(it, authorities).ok());
    if let Some([expiry, ..]) = expiries.as_deref()
        && let Some(authority) = &expiry.authority
    {
        let date = expiry.date();
        warn(&context.global, &format!("it expires at {date}, with its authority {authority:?}"));
    }
}

fn directory(context: &Context) -> Result<&Path, Failure> {
    let missing = || Failure::usage("no certificate directory is given", "pass --certs-dir DIR");
    context.global.certificates.certs_dir.as_deref().ok_or_else(missing)
}

fn terms(context: &Context, Validity { lifetime, renew, .. }: Validity) -> Terms {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use clap::Parser;
    use cribwork_server::TokioRuntime;
    use cribwork_tls::read_certificates;

    use super::*;
    use crate::args::{Cli, Command};

    /// Runs `cert` with `args` in `directory`, and returns its context.
    async fn run(directory: &Path, args: &[&str]) -> Context {
        let line = [&["cribwork", "--certs-dir", directory.to_str().unwrap(), "cert"], args];
        let Cli { global, command: Command::Cert(command), .. } = Cli::parse_from(line.concat())
        else {
            panic!("not cert");
        };
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        let context = Context { global, runtime, tls: None };
        cert(&context, command).await.unwrap();
        context
    }

    #[tokio::test]
    async fn a_revoked_key_gets_no_new_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, file) = (directory.path(), |name| directory.path().join(name));
        run(directory, &["init"]).await;
        let context = run(directory, &["user", "alice"]).await;
        let leaked = std::fs::read(file("user.alice.key")).unwrap();
        let serial = read_certificates(&file("user.alice.crt")).unwrap().remove(0).serial;
        // As OpenSSL prints it.
        renewal::record(&context, &format!("00:{}", serial.to_uppercase()), true);
        run(directory, &["user", "alice", "--renew"]).await;
        let key = std::fs::read(file("user.alice.key")).unwrap();
        assert!(key != leaked, "a revoked key got a new certificate");
    }
}
