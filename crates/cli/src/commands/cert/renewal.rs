//! Whether `--renew` may keep a key. A certificate is usually revoked because its key has leaked, and a new certificate
//! for that key would let the thief back in.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cribwork_client::proto::security::CertificateId;
use cribwork_client::tls::TlsDial;
use cribwork_tls::{CertificateInfo, Paths, TlsError, read_certificates};
use cribwork_types::{CodedError, RuntimeExt};

use crate::args::Global;
use crate::context::{Context, preflight, tls};
use crate::output::{note, warn};

/// The serial numbers that `cert revoke` has revoked with this directory, one per line.
const REVOKED_FILE: &str = "revoked.txt";
/// How long each question to the cluster may take, unless `--timeout` is given. A renewal must work without a cluster.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

fn revoked_file(context: &Context) -> Option<PathBuf> {
    context.global.certificates.certs_dir.as_ref().map(|directory| directory.join(REVOKED_FILE))
}

fn recorded(context: &Context) -> Vec<String> {
    let text = revoked_file(context).and_then(|path| fs::read_to_string(path).ok());
    text.unwrap_or_default().lines().map(|line| line.trim().to_owned()).collect()
}

/// Records a revocation, or its end, for renewals that cannot ask the cluster.
pub(super) fn record(context: &Context, serial: &str, is_revoked: bool) {
    let digits = serial.trim().to_ascii_lowercase().replace([':', ' '], "");
    let serial = digits.trim_start_matches("0x").trim_start_matches('0');
    let mut serials = recorded(context);
    let is_news = serials.iter().any(|it| it == serial) != is_revoked;
    let Some(path) = revoked_file(context).filter(|_| is_news) else { return };
    serials.retain(|it| it != serial);
    serials.extend(is_revoked.then(|| serial.to_owned()));
    if let Err(error) =
        fs::write(&path, serials.iter().map(|it| format!("{it}\n")).collect::<String>())
    {
        let text = format!("cannot record this in {}: {error}", path.display());
        let remedy = if is_revoked { "; renew the certificate only with --new-key" } else { "" };
        note(&context.global, &format!("{text}{remedy}"));
    }
}

/// True if the certificate of `paths` is known to be revoked. Tells the user if it is, or if that is unknown.
pub(super) async fn needs_new_key(context: &Context, paths: &Paths) -> bool {
    let old = paths.certificate.as_deref().and_then(|path| read_certificates(path).ok());
    let is_revoked = match old.as_deref() {
        Some([old, ..]) if recorded(context).contains(&old.serial) => Some(true),
        Some([old, ..]) if context.global.names_endpoints => ask(context, paths, old).await,
        _ => None,
    };
    let global = &context.global;
    match is_revoked {
        Some(true) => warn(global, "the old certificate is revoked, so the new one gets a new key"),
        Some(false) => {}
        None if global.names_endpoints => warn(
            global,
            "cannot tell whether the old certificate is revoked; if it is, renew it again with --new-key",
        ),
        None => note(
            global,
            "keeping the key; if it has leaked, or was revoked from another directory, use --new-key",
        ),
    }
    is_revoked == Some(true)
}

/// Asks the cluster whether `old` is revoked; `None` if it does not say.
async fn ask(context: &Context, paths: &Paths, old: &CertificateInfo) -> Option<bool> {
    let limit = context.global.timeout.unwrap_or(ASK_TIMEOUT);
    let runtime = &context.runtime;
    let with = |dial| Context {
        global: Global { timeout: Some(limit), ..context.global.clone() },
        runtime: runtime.clone(),
        tls: Some(dial),
    };
    // Connecting with the certificate needs no right, but tells nothing once it has expired.
    let own = with(TlsDial::new(paths.clone()).ok()?);
    let refusal = runtime.timeout(limit, preflight::tls_refusal(&own)).await.ok()?;
    if refusal.as_ref().is_some_and(|it| it.code == TlsError::Revoked(String::new()).code()) {
        return Some(true);
    }
    if refusal.is_none() {
        return runtime.timeout(limit, own.admin().who_am_i()).await.ok()?.ok().map(|_| false);
    }
    let admin = with(tls::load(&context.global.certificates).ok()??).admin();
    let policy = runtime.timeout(limit, admin.security_policy()).await.ok()?.ok()?;
    let covers = |id: &CertificateId| {
        id.serial == old.serial && (id.issuer.is_empty() || id.issuer == old.issuer)
    };
    Some(policy.revoked.iter().any(covers))
}
