//! The certificates that a node knows to expire first, for its report.

use std::collections::BTreeSet;

use cribwork_proto::cribwork::monitor::CertificateExpiry;
use cribwork_tls::{Expiry, NODE, NodeTls, PeerCertificate};

/// Maximum number of users' certificates in a report.
const USERS_MAX: usize = 16;

/// The node's own certificate, the users' authority, and those of the `connected` users that expire soon.
pub(super) fn expiries<'p>(
    tls: &NodeTls,
    connected: impl Iterator<Item = &'p PeerCertificate>,
    now_s: i64,
) -> Vec<CertificateExpiry> {
    let row = |name: &str, at: i64, authority: &Option<String>| CertificateExpiry {
        name: name.to_owned(),
        authority: authority.clone().unwrap_or_default(),
        expires_at_s: at,
        left_s: at - now_s,
    };
    let of_users = tls.users_expiry();
    // The authority's own row stands for all users whose chains end with it.
    let is_covered = |it: &Expiry| {
        of_users.as_ref().is_some_and(|all| (all.at, &all.authority) == (it.at, &it.authority))
    };
    let users: BTreeSet<_> = connected
        .filter(|it| it.info.name != NODE && it.expiry.at - now_s < Expiry::WARNING_S)
        .filter(|it| !is_covered(&it.expiry))
        .map(|it| (it.expiry.at, &it.info.name, &it.expiry.authority))
        .collect();
    let mut rows = vec![row(NODE, tls.expiry().at, &tls.expiry().authority)];
    rows.extend(of_users.iter().map(|it| row("", it.at, &it.authority)));
    rows.extend(
        users.into_iter().take(USERS_MAX).map(|(at, name, authority)| row(name, at, authority)),
    );
    rows
}
