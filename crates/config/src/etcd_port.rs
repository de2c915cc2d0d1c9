//! The settings of one etcd port: a table `[etcd.port.NAME]`. They have the names and meanings of etcd's flags.

use std::path::PathBuf;

use cribwork_rpc::units::field;
use serde::Deserialize;

use crate::values::text;

/// The certificates and the HTTP settings of one namespace's port. By default it uses the node's certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EtcdPortConfig {
    /// The port's own certificate, followed by any intermediates. With it, the port serves only TLS.
    pub cert_file: Option<PathBuf>,
    /// The private key of `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The authorities of the port's clients. With it, every client needs a certificate.
    pub trusted_ca_file: Option<PathBuf>,
    /// If true, the common name of a client's certificate names a user of the namespace.
    pub client_cert_auth: bool,
    /// `host:port` of a further port, which serves only metrics and health checks, in plaintext and to anyone.
    #[serde(deserialize_with = "field::optional_address")]
    pub metrics_listen: Option<String>,
    /// The origins of the web pages that may use the JSON gateway, or `*` for all.
    pub cors: Vec<String>,
}

impl EtcdPortConfig {
    /// Says what is wrong with the settings.
    pub(super) fn check(&self) -> Result<(), String> {
        let cert = ("cert-file", self.cert_file.is_some());
        let key = ("key-file", self.key_file.is_some());
        let ca = ("trusted-ca-file", self.trusted_ca_file.is_some());
        let auth = ("client-cert-auth", self.client_cert_auth);
        for ((setting, is_set), (needed, has_it)) in
            [(cert, key), (key, cert), (ca, cert), (auth, ca)]
        {
            if is_set && !has_it {
                return Err(format!("has {setting}, which needs {needed} too"));
            }
        }
        let is_origin = |text: &str| {
            text.split_once("://")
                .is_some_and(|(_, host)| host.parse::<http::uri::Authority>().is_ok())
        };
        match self.cors.iter().find(|it| *it != "*" && !is_origin(it)) {
            Some(it) => Err(format!("has {it:?} in cors: write SCHEME://HOST[:PORT], or *")),
            None => Ok(()),
        }
    }

    /// The settings that are set, as keys and TOML values.
    pub(super) fn listed(&self) -> Vec<(&'static str, String)> {
        let Self { cert_file, key_file, trusted_ca_file, client_cert_auth, metrics_listen, cors } =
            self;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|it| text(&it.to_string_lossy()));
        let origins: Vec<_> = cors.iter().map(|origin| text(origin)).collect();
        let all = [
            ("cert-file", path(cert_file)),
            ("key-file", path(key_file)),
            ("trusted-ca-file", path(trusted_ca_file)),
            ("client-cert-auth", client_cert_auth.then(|| "true".to_owned())),
            ("metrics-listen", metrics_listen.as_deref().map(text)),
            ("cors", (!cors.is_empty()).then(|| format!("[{}]", origins.join(", ")))),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}
