//! The security settings of a node: the `[security]` table of its file.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use cribwork_rpc::ServerError;
use cribwork_tls::Paths;
use serde::Deserialize;

use crate::values::text;

/// The least that a node demands, whatever the cluster setting `tls` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum TlsMode {
    /// It accepts TLS and plaintext, and connects to other nodes in plaintext.
    Accept,
    /// Nodes must use TLS with a node certificate. Clients may use plaintext.
    Peers,
    /// Every call except a health check needs a certificate.
    Required,
}

impl TlsMode {
    const ALL: [(Self, &str); 3] =
        [(Self::Accept, "accept"), (Self::Peers, "peers"), (Self::Required, "required")];

    /// Its name in flags and files.
    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

impl FromStr for TlsMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|(_, name)| text.trim().eq_ignore_ascii_case(name));
        found.map(|it| it.0).ok_or_else(|| format!("{text:?} is not accept, peers or required"))
    }
}

impl TryFrom<String> for TlsMode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// A node's certificates, audit log and redaction. The default has no certificates, and speaks plaintext only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct SecurityConfig {
    /// The directory with `ca.crt`, `users-ca.crt`, `node.crt` and `node.key`.
    pub certs_dir: Option<PathBuf>,
    /// [`TlsMode::Required`] by default, if the node has certificates.
    pub tls: Option<TlsMode>,
    /// Replaces `ca.crt`.
    pub ca: Option<PathBuf>,
    /// Replaces `users-ca.crt`.
    pub users_ca: Option<PathBuf>,
    /// Replaces `node.crt`.
    pub cert: Option<PathBuf>,
    /// Replaces `node.key`.
    pub key: Option<PathBuf>,
    /// The audit log. Without it, the node writes `audit.log` in its data directory while `auth` is not off.
    pub audit_log: Option<PathBuf>,
    /// Whether logs and error messages show a hash in place of a key. By default they do while `auth` is not off.
    pub redact: Option<bool>,
}

impl SecurityConfig {
    /// Requires TLS, with the certificates in `directory`.
    pub fn from_dir(directory: impl Into<PathBuf>) -> Self {
        Self { certs_dir: Some(directory.into()), ..Self::default() }
    }

    /// The node's files; `None` if it has no certificates.
    ///
    /// # Errors
    /// [`ServerError::Config`] if TLS is requested, but a file is not named.
    pub fn paths(&self) -> Result<Option<Paths>, ServerError> {
        let Self { certs_dir, ca, users_ca, cert, key, .. } = self;
        if !self.wants_tls() {
            return Ok(None);
        }
        if certs_dir.is_none() && [ca, users_ca, cert, key].iter().any(|file| file.is_none()) {
            let why = "TLS needs --certs-dir, or all of --tls-ca, --tls-users-ca, --tls-cert and --tls-key";
            return Err(ServerError::Config(why.to_owned()));
        }
        let mut paths = Paths::of_node(certs_dir.as_deref().unwrap_or(Path::new("")));
        paths.ca = ca.clone().unwrap_or(paths.ca);
        paths.users_ca = users_ca.clone().unwrap_or(paths.users_ca);
        paths.certificate = cert.clone().or(paths.certificate);
        paths.key = key.clone().unwrap_or(paths.key);
        Ok(Some(paths))
    }

    fn wants_tls(&self) -> bool {
        Self { audit_log: None, redact: None, ..self.clone() } != Self::default()
    }

    /// The mode of a node that has certificates.
    pub fn mode(&self) -> TlsMode {
        self.tls.unwrap_or(TlsMode::Required)
    }

    /// The settings that are set, in the form of [`Config::settings`](super::Config::settings).
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let Self { certs_dir, tls: _, ca, users_ca, cert, key, audit_log, redact } = self;
        let files = [
            ("security.certs-dir", certs_dir),
            ("security.ca", ca),
            ("security.users-ca", users_ca),
            ("security.cert", cert),
            ("security.key", key),
            ("security.audit-log", audit_log),
        ];
        let file = |(name, path): (_, &Option<PathBuf>)| {
            Some((name, text(&path.as_ref()?.to_string_lossy())))
        };
        let mode = self.wants_tls().then(|| ("security.tls", text(self.mode().name())));
        let redact = redact.map(|redact| ("security.redact", redact.to_string()));
        files.into_iter().filter_map(file).chain(mode).chain(redact).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn the_table_is_read_or_refused_but_never_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            Config::load(Some(file.path()), None).map(|(config, extra)| (config, extra.security))
        };
        let (config, security) =
            load("zone = 'a'\n[security]\ncerts-dir = 'c'\nkey = 'k'").unwrap();
        let paths = security.paths().unwrap().unwrap();
        assert_eq!((&*config.zone, security.mode()), ("a", TlsMode::Required));
        assert_eq!((paths.ca, paths.key), ("c/ca.crt".into(), "k".into()));
        assert!(Config::from_file(file.path()).unwrap_err().to_string().contains("security"));
        let lines = security.settings().into_iter().map(|(key, it)| format!("{key} = {it}\n"));
        assert_eq!(
            load(&lines.collect::<String>()).unwrap().1.paths().unwrap(),
            security.paths().unwrap()
        );
        for wrong in
            ["[security]\ncert-dir = 'c'", "[security]\ntls = 'on'", "security.ca = 'c'\nzon = 1"]
        {
            assert!(load(wrong).unwrap_err().to_string().contains("line 2"), "{wrong}");
        }
        assert!(load("[security]\ntls = 'peers'").unwrap().1.paths().is_err());
    }
}
