//! Ports that undermine the passwords of an etcd namespace.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_proto::cribwork::monitor::NodeReport;

use super::{Judge, ids};
use crate::survey::store_of;
use crate::verdict::ProblemKind as Kind;

impl Judge<'_> {
    /// Warns only once some namespace requires authentication. Before that, the cluster is open on purpose.
    pub(super) fn ports(&mut self, reports: &[&NodeReport]) {
        let protected: BTreeSet<_> =
            reports.iter().flat_map(|it| &it.authenticating_namespaces).collect();
        let Some(first) = protected.first() else { return };
        let mut found = BTreeMap::<(Kind, &str), Vec<u64>>::new();
        for report in reports {
            for port in &report.ports {
                let kind = match protected.contains(&port.namespace) {
                    true if port.takes_plaintext => Kind::PlaintextPasswords,
                    false if port.open => Kind::OpenPort,
                    _ => continue,
                };
                found.entry((kind, port.namespace.as_str())).or_default().push(store_of(report));
            }
        }
        for ((kind, name), stores) in found {
            let on = ids("store", &stores);
            let (subject, message, hint) = match (kind, name) {
                (Kind::PlaintextPasswords, _) => (
                    name,
                    format!("the etcd namespace {name} accepts passwords in plaintext on {on}"),
                    "unless a proxy encrypts the traffic, give the port a certificate (--etcd-cert-file and \
                     --etcd-key-file), or run `cribwork config set tls required`",
                ),
                (_, "") => (
                    "gRPC port",
                    format!(
                        "the gRPC port of {on} is open to all, so anyone can copy or delete the etcd namespace {first} without a password"
                    ),
                    "start the nodes with --certs-dir and run `cribwork config set tls required`, or keep \
                     clients away from the gRPC and HTTP ports",
                ),
                _ => (
                    name,
                    format!("the port of the etcd namespace {name} is open to all on {on}"),
                    "run `etcdctl user add root` and `etcdctl auth enable` on that port, or require client \
                     certificates",
                ),
            };
            let store = (stores.len() == 1).then_some(stores[0]);
            self.found(kind, store, subject, message, hint.to_owned());
        }
    }
}
