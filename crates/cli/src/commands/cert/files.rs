//! `cert list` and `cert check`, which read a certificate directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cribwork_tls::{
    CertificateInfo, Expiry, NODE, NodeTls, SHARED_AUTHORITY_HINT, TlsError, check_user,
    read_certificates, read_expiries, read_shared_authority,
};
use cribwork_types::CodedError;
use serde::Serialize;

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print, table, warn};

#[derive(Serialize)]
struct Listed {
    file: String,
    kind: &'static str,
    name: String,
    serial: String,
    issuer: String,
    /// The earliest date in its chain.
    expires: String,
    /// The authority that expires then; null if the certificate itself does.
    expires_with: Option<String>,
    /// The certificate's own date.
    not_after: String,
    hosts: Vec<String>,
}

#[derive(Serialize)]
struct Checked {
    file: String,
    ok: bool,
    /// Null if there is no problem.
    code: Option<&'static str>,
    problem: Option<String>,
    /// What will cause trouble later. It does not affect `ok`.
    warnings: Vec<String>,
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

/// The certificates in the file at `path`, each with the expiry of its chain.
fn read(context: &Context, path: &Path) -> Result<Vec<(CertificateInfo, Expiry)>, TlsError> {
    let (certificates, named) =
        (read_certificates(path)?, context.global.certificates.of_user(NODE)?);
    let authorities = match &certificates[0] {
        first if first.is_authority => path,
        first if first.name == NODE => &named.ca,
        _ => &named.users_ca,
    };
    let expiries = read_expiries(path, authorities)?;
    Ok(certificates.into_iter().zip(expiries).collect())
}

/// "at DATE", and the authority if the date is not the certificate's own.
fn when(expiry: &Expiry) -> String {
    let cause = expiry.authority.as_ref().map(|name| format!(", with its authority {name:?}"));
    format!("at {}{}", expiry.date(), cause.unwrap_or_default())
}

pub(super) fn list(context: &Context, directory: &Path) -> Result<(), Failure> {
    let mut listed = Vec::new();
    for file in certificate_files(directory)? {
        listed.extend(read(context, &directory.join(&file))?.into_iter().map(|(it, expiry)| {
            Listed {
                file: file.clone(),
                kind: match &*it.name {
                    _ if it.is_authority => "authority",
                    NODE => "node",
                    _ => "user",
                },
                expires: expiry.date(),
                expires_with: expiry.authority,
                not_after: it.expiry(),
                name: it.name,
                serial: it.serial,
                issuer: it.issuer,
                hosts: it.hosts,
            }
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
    let (mut checked, mut first_problem) = (Vec::new(), None);
    for file in files {
        let outcome = check_file(context, directory, &file, host);
        let problem = outcome.as_ref().err();
        first_problem = first_problem.or(problem.cloned());
        checked.push(Checked {
            file,
            ok: problem.is_none(),
            code: problem.map(TlsError::code),
            problem: problem.map(TlsError::to_string),
            warnings: outcome.unwrap_or_default(),
        });
    }
    let paths: Vec<PathBuf> = checked.iter().map(|it| directory.join(&it.file)).collect();
    let authorities = context.global.certificates.of_user(NODE)?;
    // An unreadable authority file is a problem of the files that need it.
    let shared = read_shared_authority(&authorities, paths.iter().map(PathBuf::as_path));
    let shared = shared.unwrap_or_default();
    let at = checked.iter().position(|it| it.file == "users-ca.crt").unwrap_or(0);
    checked[at].warnings.extend(shared.clone());
    print(context.global.output, &checked, |checked| {
        let mut rows = table(["FILE", "RESULT"]);
        for it in checked {
            rows.add_row([&*it.file, it.problem.as_deref().unwrap_or("ok")]);
            rows.add_rows(
                it.warnings.iter().map(|text| [String::new(), format!("warning: {text}")]),
            );
        }
        rows
    })?;
    if let Some(why) = shared {
        warn(&context.global, &format!("{why}; {SHARED_AUTHORITY_HINT}"));
    }
    first_problem.map_or(Ok(()), |problem| Err(problem.into()))
}

/// Returns the warnings about a file that has no problem.
fn check_file(
    context: &Context,
    directory: &Path,
    file: &str,
    host: Option<&str>,
) -> Result<Vec<String>, TlsError> {
    let (named, now_s) = (&context.global.certificates, (context.runtime.wall_ms() / 1000) as i64);
    let certificates = read(context, &directory.join(file))?;
    let first = certificates.iter().min_by_key(|(_, expiry)| expiry.at);
    if let Some((it, expiry)) = first.filter(|(_, expiry)| expiry.at < now_s) {
        let why = format!("the certificate of {:?} in {file} expired {}", it.name, when(expiry));
        return Err(TlsError::Expired(why));
    }
    match file.strip_prefix("user.").and_then(|rest| rest.strip_suffix(".crt")) {
        Some(user) => check_user(&named.of_user(user)?)?,
        None if file == "node.crt" => {
            NodeTls::load(&named.of_user(NODE)?, host, Arc::new(|_| false))?;
        }
        None => {}
    }
    let soon = first.filter(|(_, expiry)| expiry.at - now_s < Expiry::WARNING_S);
    let warning = |(it, expiry): &(CertificateInfo, Expiry)| {
        format!("the certificate of {:?} expires soon: {}", it.name, when(expiry))
    };
    Ok(soon.map(warning).into_iter().collect())
}
