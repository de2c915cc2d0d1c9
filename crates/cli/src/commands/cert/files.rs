//! `cert list` and `cert check`, which read a certificate directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cribwork_tls::{CertificateInfo, NODE, NodeTls, TlsError, check_user, read_certificates};
use cribwork_types::CodedError;
use serde::Serialize;

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print, table};

#[derive(Serialize)]
struct Listed {
    file: String,
    kind: &'static str,
    name: String,
    serial: String,
    issuer: String,
    expires: String,
    hosts: Vec<String>,
}

#[derive(Serialize)]
struct Checked {
    file: String,
    ok: bool,
    /// Null if there is no problem.
    code: Option<&'static str>,
    problem: Option<String>,
}

/// The names of the `.crt` files in `directory`, in order; at least one.
fn certificate_files(directory: &Path) -> Result<Vec<String>, TlsError> {
    let failed = |why: String| TlsError::File { path: PathBuf::from(directory), why };
    let entries = std::fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| failed(format!("cannot read it: {error}")))?;
    let mut names: Vec<String> =
        entries.iter().map(|it| it.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| name.ends_with(".crt"));
    names.sort();
    if names.is_empty() { Err(failed("it holds no .crt file".to_owned())) } else { Ok(names) }
}

pub(super) fn list(context: &Context, directory: &Path) -> Result<(), Failure> {
    let mut listed = Vec::new();
    for file in certificate_files(directory)? {
        listed.extend(read_certificates(&directory.join(&file))?.into_iter().map(|it| Listed {
            file: file.clone(),
            kind: match &*it.name {
                _ if it.is_authority => "authority",
                NODE => "node",
                _ => "user",
            },
            expires: it.expiry(),
            name: it.name,
            serial: it.serial,
            issuer: it.issuer,
            hosts: it.hosts,
        }));
    }
    print(context.global.output, &listed, |listed| {
        let mut rows = table(["FILE", "KIND", "NAME", "EXPIRES", "SERIAL", "HOSTS"]);
        for it in listed {
            rows.add_row([
                &*it.file,
                it.kind,
                &it.name,
                &it.expires,
                &it.serial,
                &it.hosts.join(","),
            ]);
        }
        rows
    })
}

pub(super) fn check(
    context: &Context,
    directory: &Path,
    host: Option<&str>,
) -> Result<(), Failure> {
    let mut files = certificate_files(directory)?;
    if host.is_some() && !files.iter().any(|file| file == "node.crt") {
        files.push("node.crt".to_owned());
    }
    let problems: Vec<_> =
        files.iter().map(|file| check_file(context, directory, file, host).err()).collect();
    let row = |(file, problem): (String, &Option<TlsError>)| Checked {
        file,
        ok: problem.is_none(),
        code: problem.as_ref().map(TlsError::code),
        problem: problem.as_ref().map(TlsError::to_string),
    };
    let checked: Vec<_> = files.into_iter().zip(&problems).map(row).collect();
    print(context.global.output, &checked, |checked| {
        let mut rows = table(["FILE", "RESULT"]);
        rows.add_rows(checked.iter().map(|it| [&*it.file, it.problem.as_deref().unwrap_or("ok")]));
        rows
    })?;
    problems.into_iter().flatten().next().map_or(Ok(()), |problem| Err(problem.into()))
}

fn check_file(
    context: &Context,
    directory: &Path,
    file: &str,
    host: Option<&str>,
) -> Result<(), TlsError> {
    let (named, now_s) = (&context.global.certificates, (context.runtime.wall_ms() / 1000) as i64);
    let certificates = read_certificates(&directory.join(file))?;
    let has_expired = |it: &&CertificateInfo| it.not_after < now_s;
    if let Some(expired) = certificates.iter().find(has_expired) {
        let why = format!(
            "the certificate of {:?} in {file} expired at {}",
            expired.name,
            expired.expiry()
        );
        return Err(TlsError::Expired(why));
    }
    match file.strip_prefix("user.").and_then(|rest| rest.strip_suffix(".crt")) {
        Some(user) => check_user(&named.of_user(user)?),
        None if file == "node.crt" => {
            NodeTls::load(&named.of_user(NODE)?, host, Arc::new(|_| false)).map(drop)
        }
        None => Ok(()),
    }
}
