//! The metrics of TLS and of rights. Only a node with certificates exports them.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub(super) struct TlsMetrics {
    pub(super) expiry: Gauge,
    pub(super) users_expiry: Gauge,
    pub(super) plaintext: Gauge,
    pub(super) handshake_failures: Counter,
    pub(super) reload_failures: Counter,
    pub(super) refused_calls: Counter,
}

impl TlsMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("cribwork_tls");
        let help = "When the node's certificate or an authority above it expires, in Unix time";
        registry.register("certificate_expiry_timestamp_seconds", help, self.expiry.clone());
        let help = "When the first authority of users expires, in Unix time";
        registry.register(
            "users_authority_expiry_timestamp_seconds",
            help,
            self.users_expiry.clone(),
        );
        let help = "Open client connections without TLS";
        registry.register("plaintext_connections", help, self.plaintext.clone());
        let help = "Inbound TLS handshakes that failed or timed out";
        registry.register("handshake_failures", help, self.handshake_failures.clone());
        let help = "Reloads that found invalid certificate files";
        registry.register("reload_failures", help, self.reload_failures.clone());
        let help = "Calls refused for lack of TLS or of the right certificate";
        registry.register("refused_calls", help, self.refused_calls.clone());
    }
}

#[derive(Default)]
pub(super) struct AuthMetrics {
    pub(super) policy_version: Gauge,
    pub(super) refused_calls: Counter,
    pub(super) throttled_calls: Counter,
    pub(super) audit_failures: Counter,
}

impl AuthMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("cribwork_auth");
        let help = "The version of the security policy that the node enforces";
        registry.register("policy_version", help, self.policy_version.clone());
        let help = "Calls that were refused while auth is not off, or would be without trial";
        registry.register("refused_calls", help, self.refused_calls.clone());
        let help = "Calls refused because their user has reached a quota";
        registry.register("throttled_calls", help, self.throttled_calls.clone());
        let help = "Lines that could not be written to the audit log";
        registry.register("audit_failures", help, self.audit_failures.clone());
    }
}
