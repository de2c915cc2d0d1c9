//! `cert revoke` and `cert list --revoked`.

use cribwork_client::proto::security::change_request::Change;
use cribwork_client::proto::security::{CertificateId, Policy};
use cribwork_tls::read_certificates;
use serde::Serialize;

use super::renewal;
use crate::args::Revoke;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print, table};

#[derive(Serialize)]
struct Revoked {
    serial: String,
    /// Empty for any issuer.
    issuer: String,
}

/// The change that the arguments of `cert revoke` describe.
pub(super) fn change(context: &Context, flags: Revoke) -> Result<Change, Failure> {
    let file = match &flags.name {
        Some(name) => context.global.certificates.of_user(name)?.certificate,
        None => flags.file,
    };
    let id = match (flags.serial, file) {
        (Some(serial), _) => CertificateId { serial, issuer: String::new() },
        (None, Some(file)) => {
            let first = read_certificates(&file)?.swap_remove(0);
            if first.is_authority {
                let hint = "remove it from ca.crt or users-ca.crt on every node";
                return Err(Failure::usage("an authority cannot be revoked", hint));
            }
            CertificateId { serial: first.serial, issuer: first.issuer }
        }
        (None, None) => {
            return Err(Failure::usage(
                "anonymous has no certificate",
                "use `cribwork config set tls required`",
            ));
        }
    };
    Ok(if flags.undo { Change::Reinstate(id.serial) } else { Change::Revoke(id) })
}

pub(super) async fn revoke(context: &Context, change: Change) -> Result<(), Failure> {
    let changed =
        context.admin().change_security_policy(change.clone()).await.map_err(Failure::from);
    // An incomplete change is stored nevertheless.
    if changed.as_ref().err().is_none_or(|failure| failure.code == "CW-SECURITY-INCOMPLETE") {
        match &change {
            Change::Revoke(id) => renewal::record(context, &id.serial, true),
            Change::Reinstate(serial) => renewal::record(context, serial, false),
            _ => {}
        }
    }
    print_revoked(context, changed?)
}

pub(super) async fn revoked(context: &Context) -> Result<(), Failure> {
    print_revoked(context, context.admin().security_policy().await?)
}

fn print_revoked(context: &Context, policy: Policy) -> Result<(), Failure> {
    let row = |CertificateId { serial, issuer }| Revoked { serial, issuer };
    let revoked: Vec<_> = policy.revoked.into_iter().map(row).collect();
    print(context.global.output, &revoked, |revoked| {
        let mut rows = table(["REVOKED SERIAL", "ISSUER"]);
        for it in revoked {
            rows.add_row([&*it.serial, if it.issuer.is_empty() { "any" } else { &it.issuer }]);
        }
        rows
    })
}
