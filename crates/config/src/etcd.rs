//! The etcd ports of a node: the `[etcd]` table of its file.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use cribwork_etcd::{MemberSettings, RequestLimits};
use cribwork_rpc::ServerError;
use cribwork_rpc::units::{field, format_size, parse_address};
use cribwork_types::namespace::{InvalidName, Name};
use serde::Deserialize;

use crate::EtcdPortConfig;
use crate::values::{check_address, duration, is_wildcard, size, text};

/// Maximum number of namespaces that one node serves.
const NAMESPACES_MAX: usize = 64;
/// Maximum length of a member's name.
const NAME_BYTES_MAX: usize = 255;
/// A smaller `max-request-bytes` probably lacks its unit.
const REQUEST_BYTES_MIN: u64 = 1 << 10;
/// etcd's default.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// At a shorter interval, idle watchers would keep the node busy.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The etcd namespaces that a node serves, each on its own port. By default it serves none.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EtcdConfig {
    /// `host:port` of the namespace `default`. Port 0 picks a free port.
    #[serde(deserialize_with = "field::optional_address")]
    pub listen: Option<String>,
    /// `host:port` at which clients reach that port. Defaults to the address that `listen` was bound to. Required if
    /// `listen` is a wildcard.
    #[serde(deserialize_with = "field::optional_address")]
    pub advertise: Option<String>,
    /// If true and `listen` cannot be bound, the node picks a free port of the same host instead of failing.
    #[serde(skip)]
    pub falls_back_to_free_port: bool,
    /// The other namespaces.
    pub namespaces: Vec<EtcdNamespace>,
    /// Interval between the notifications of an idle watcher that asked for `progress_notify`.
    #[serde(deserialize_with = "field::duration")]
    pub progress_interval: Duration,
    /// The node's name in the member list. If empty, it is `store-ID`.
    pub name: String,
    /// Maximum number of operations in a branch of a transaction.
    #[serde(deserialize_with = "field::count")]
    pub max_txn_ops: usize,
    /// Maximum size of a request that may write.
    #[serde(deserialize_with = "field::size")]
    pub max_request_bytes: u64,
    /// The settings of single ports, by the names of their namespaces.
    pub port: BTreeMap<String, EtcdPortConfig>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            listen: None,
            advertise: None,
            falls_back_to_free_port: false,
            namespaces: Vec::new(),
            progress_interval: PROGRESS_INTERVAL,
            name: String::new(),
            max_txn_ops: RequestLimits::default().operations,
            max_request_bytes: RequestLimits::default().bytes as u64,
            port: BTreeMap::new(),
        }
    }
}

/// A namespace and its port. Its text form is `NAME=LISTEN[,ADVERTISE]`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
#[non_exhaustive]
pub struct EtcdNamespace {
    /// The namespace's name.
    pub name: Name,
    /// As [`EtcdConfig::listen`].
    pub listen: String,
    /// As [`EtcdConfig::advertise`].
    pub advertise: Option<String>,
}

impl FromStr for EtcdNamespace {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, addresses) = text.split_once('=').ok_or_else(|| {
            format!("{text:?} is not NAME=LISTEN[,ADVERTISE], such as \"events=127.0.0.1:2381\"")
        })?;
        let (listen, advertise) = addresses.split_once(',').unzip();
        Ok(Self {
            name: name.trim().parse().map_err(|error: InvalidName| error.to_string())?,
            listen: parse_address(listen.unwrap_or(addresses))?,
            advertise: advertise.map(parse_address).transpose()?,
        })
    }
}

impl TryFrom<String> for EtcdNamespace {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for EtcdNamespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.listen)?;
        self.advertise.iter().try_for_each(|address| write!(f, ",{address}"))
    }
}

impl EtcdNamespace {
    #[doc(hidden)]
    pub fn is_default(&self) -> bool {
        self.name.as_str() == Name::DEFAULT
    }

    fn check(&self) -> Result<(), ServerError> {
        let Self { name, listen, advertise } = self;
        let setting = format!("etcd namespace {name}");
        advertise.iter().chain([listen]).try_for_each(|it| check_address(&setting, it))?;
        let remedy = match self.is_default() {
            true => "set --etcd-advertise HOST:PORT".to_owned(),
            false => format!("write {name}={listen},HOST:PORT"),
        };
        let why = match advertise {
            None if is_wildcard(listen) => format!("needs an advertised address for {listen}"),
            Some(it) if is_wildcard(it) || it.ends_with(":0") => format!("cannot advertise {it}"),
            _ => return Ok(()),
        };
        Err(ServerError::Config(format!(
            "{setting} {why}: {remedy}, with an address that clients can reach"
        )))
    }
}

impl EtcdConfig {
    /// All namespaces. The one of `listen` is last, so that a fallback to a free port yields to the others.
    #[doc(hidden)]
    pub fn ports(&self) -> Vec<EtcdNamespace> {
        let default = self.listen.clone().zip(Name::DEFAULT.parse().ok()).map(|(listen, name)| {
            EtcdNamespace { name, listen, advertise: self.advertise.clone() }
        });
        self.namespaces.iter().cloned().chain(default).collect()
    }

    /// The settings of the port of `name`.
    #[doc(hidden)]
    pub fn port_of(&self, name: &Name) -> EtcdPortConfig {
        self.port.get(name.as_str()).cloned().unwrap_or_default()
    }

    #[doc(hidden)]
    pub fn member(&self) -> MemberSettings {
        let (operations, bytes) = (self.max_txn_ops, self.max_request_bytes as usize);
        MemberSettings { name: self.name.clone(), limits: RequestLimits { operations, bytes } }
    }

    fn check_member(&self) -> Result<(), String> {
        let RequestLimits { operations, bytes } = RequestLimits::HIGHEST;
        if !(1..=operations).contains(&self.max_txn_ops) {
            return Err(format!("etcd.max-txn-ops must be from 1 to {operations}"));
        }
        if !(REQUEST_BYTES_MIN..=bytes as u64).contains(&self.max_request_bytes) {
            let [min, max] = [REQUEST_BYTES_MIN, bytes as u64].map(format_size);
            return Err(format!("etcd.max-request-bytes must be from {min} to {max}"));
        }
        if self.name.len() > NAME_BYTES_MAX || self.name.contains(char::is_control) {
            return Err(format!(
                "etcd.name has at most {NAME_BYTES_MAX} bytes, and no control character"
            ));
        }
        Ok(())
    }

    /// Validates the settings, also against the node's other ports.
    pub(crate) fn check_beside(
        &self,
        [listen, http]: [&String; 2],
        advertise: Option<&String>,
    ) -> Result<(), ServerError> {
        let fail = |why: String| Err(ServerError::Config(why));
        self.check_member().map_err(ServerError::Config)?;
        if self.progress_interval < PROGRESS_INTERVAL_MIN {
            let min = PROGRESS_INTERVAL_MIN;
            return fail(format!("etcd.progress-interval must be at least {min:?}"));
        }
        if self.advertise.is_some() && self.listen.is_none() {
            return fail("etcd.advertise needs etcd.listen: set --etcd-listen too".to_owned());
        }
        let ports = self.ports();
        if ports.len() > NAMESPACES_MAX {
            return fail(format!("a node serves at most {NAMESPACES_MAX} etcd namespaces"));
        }
        let mut bound = vec![(listen, "listen".to_owned()), (http, "http".into())];
        let mut advertised: Vec<_> =
            advertise.into_iter().map(|address| (address, "advertise".to_owned())).collect();
        for (index, port) in ports.iter().enumerate() {
            port.check()?;
            let owner = format!("etcd namespace {}", port.name);
            if ports[..index].iter().any(|earlier| earlier.name == port.name) {
                return fail(format!(
                    "{owner} is configured twice: give each namespace one port (--etcd-listen is that of default)"
                ));
            }
            if !(self.falls_back_to_free_port && port.is_default()) {
                claim(&mut bound, &port.listen, &owner)?;
            }
            port.advertise.iter().try_for_each(|it| claim(&mut advertised, it, &owner))?;
        }
        for (name, port) in &self.port {
            // `cribwork dev` gives `default` its port after the first check.
            if name != Name::DEFAULT && !ports.iter().any(|it| it.name.as_str() == name) {
                return fail(format!(
                    "etcd namespace {name:?} has settings, but no port: set --etcd-namespace"
                ));
            }
            port.check().or_else(|why| fail(format!("the port of etcd namespace {name} {why}")))?;
            if let Some(address) = &port.metrics_listen {
                let owner = format!("metrics-listen of etcd namespace {name}");
                check_address(&owner, address)?;
                claim(&mut bound, address, &owner)?;
            }
        }
        Ok(())
    }

    /// The settings in the form of [`Config::settings`](crate::Config::settings); none if all have their defaults.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        if *self == Self::default() {
            return Vec::new();
        }
        let Self {
            listen,
            advertise,
            falls_back_to_free_port: _,
            namespaces,
            progress_interval,
            name,
            max_txn_ops,
            max_request_bytes,
            port: _,
        } = self;
        let namespaces: Vec<_> = namespaces.iter().map(|it| text(&it.to_string())).collect();
        vec![
            ("etcd.listen", text(listen.as_deref().unwrap_or_default())),
            ("etcd.advertise", text(advertise.as_deref().unwrap_or_default())),
            ("etcd.namespaces", format!("[{}]", namespaces.join(", "))),
            ("etcd.progress-interval", duration(*progress_interval)),
            ("etcd.name", text(name)),
            ("etcd.max-txn-ops", max_txn_ops.to_string()),
            ("etcd.max-request-bytes", size(*max_request_bytes)),
        ]
    }

    /// The settings of single ports, in the same form.
    #[doc(hidden)]
    pub fn port_settings(&self) -> Vec<(String, String)> {
        let mut all = Vec::new();
        for (name, port) in &self.port {
            all.extend(
                port.listed().into_iter().map(|(key, it)| (format!("etcd.port.{name}.{key}"), it)),
            );
        }
        all
    }
}

/// Records that `owner` uses `address`, unless another setting does already.
fn claim<'c>(
    claimed: &mut Vec<(&'c String, String)>,
    address: &'c String,
    owner: &str,
) -> Result<(), ServerError> {
    let other = claimed.iter().find(|(taken, _)| *taken == address && !address.ends_with(":0"));
    if let Some((_, other)) = other {
        return Err(ServerError::Config(format!(
            "{owner} and {other} both use {address}: give each its own port"
        )));
    }
    claimed.push((address, owner.to_owned()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn load(text: &str) -> Result<EtcdConfig, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Config::load(Some(file.path()), None)
            .and_then(|(config, extra)| extra.etcd.check(&config).map(|()| extra.etcd))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_listing_reads_back_as_the_same_settings() {
        let etcd = load(
            "[etcd]\nlisten = 'http://0.0.0.0:1'\nadvertise = 'a:1'\nprogress-interval = '5s'\n\
             name = 'a'\nmax-txn-ops = 1024\nmax-request-bytes = 10485760\n\
             namespaces = ['events=[::]:2, a:2', 'b=a:0', 'c=a:0']\n\
             [etcd.port.b]\ncert-file = 'c'\nkey-file = 'k'\ntrusted-ca-file = 'a'\n\
             client-cert-auth = true\nmetrics-listen = 'a:3'\ncors = ['*', 'https://a']",
        )
        .unwrap();
        let ports: Vec<_> = etcd.ports().iter().map(ToString::to_string).collect();
        assert_eq!(ports, ["events=[::]:2,a:2", "b=a:0", "c=a:0", "default=0.0.0.0:1,a:1"]);
        assert_eq!(etcd.progress_interval, Duration::from_secs(5));
        let lines = etcd.settings().into_iter().map(|(key, it)| format!("{key} = {it}\n"));
        let lines = lines
            .chain(etcd.port_settings().into_iter().map(|(key, it)| format!("{key} = {it}\n")));
        assert_eq!(load(&lines.collect::<String>()).unwrap(), etcd);
        assert!(load("").unwrap().settings().is_empty());
    }

    #[test]
    fn wrong_settings_are_refused_with_a_remedy() {
        for (lines, expected) in [
            ("listen = '0.0.0.0:1'", "set --etcd-advertise"),
            ("listen = 'a:1'\nadvertise = 'a:0'", "cannot advertise a:0"),
            ("advertise = 'a:1'", "set --etcd-listen"),
            ("namespaces = ['e=0.0.0.0:1']", "write e=0.0.0.0:1,HOST:PORT"),
            ("namespaces = ['e=a:1', 'e=a:2']", "e is configured twice"),
            ("listen = 'a:1'\nnamespaces = ['default=a:2']", "default is configured twice"),
            ("listen = 'a:1'\nnamespaces = ['e=a:1']", "both use a:1"),
            ("namespaces = ['e=a:1,b:1', 'f=a:2,b:1']", "both use b:1"),
            ("listen = '127.0.0.1:20160'", "and listen both use"),
            ("namespaces = ['a:1']", "NAME=LISTEN"),
            ("namespaces = ['E=a:1']", "lower-case"),
            ("progress-interval = '0s'", "at least 10ms"),
            ("max-txn-ops = 0", "from 1 to 32768"),
            ("max-request-bytes = '11MiB'", "from 1KiB to 10MiB"),
            ("name = \"a\\nb\"", "no control character"),
            ("port.e.cors = ['*']", "has settings, but no port"),
            ("listen = 'a:1'\nport.default.cert-file = 'c'", "needs key-file"),
            ("listen = 'a:1'\nport.default.trusted-ca-file = 'c'", "needs cert-file"),
            ("listen = 'a:1'\nport.default.client-cert-auth = true", "needs trusted-ca-file"),
            ("listen = 'a:1'\nport.default.metrics-listen = 'a:1'", "both use a:1"),
            ("listen = 'a:1'\nport.default.cors = ['https://a/']", "SCHEME://HOST"),
            ("falls-back-to-free-port = true", "line 2"),
        ] {
            let refusal = load(&format!("[etcd]\n{lines}")).unwrap_err();
            assert!(refusal.contains(expected), "{lines}: {refusal}");
        }
    }

    #[test]
    fn a_caller_that_would_ignore_the_table_refuses_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "etcd.listen = 'a:1'").unwrap();
        let refusal = Config::from_file(file.path()).unwrap_err();
        assert!(refusal.to_string().contains("etcd"), "{refusal}");
    }
}
