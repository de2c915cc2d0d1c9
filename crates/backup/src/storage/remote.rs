//! What the configurations of S3, GCS and Azure share. No message repeats a value, which may be a secret.

use std::sync::Arc;
use std::time::Duration;

use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::bucket::Bucket;
use super::retry::Retries;
use super::transport::{AddChecksum, Network, Transport};
use super::{LocationError, S3Options, Storage};

/// Time limit of one request, which transfers a whole file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A location in an object store, and how to reach it.
pub(super) struct Remote<'o> {
    pub(super) bucket: &'o str,
    prefix: Path,
    pub(super) options: &'o S3Options,
    retry_time: Duration,
    network: Network,
}

impl<'o> Remote<'o> {
    /// Parses `BUCKET/PREFIX`.
    pub(super) fn new(
        path: &'o str,
        options: &'o S3Options,
        retry_time: Duration,
        network: Network,
    ) -> Result<Self, LocationError> {
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if !is_name(bucket) || prefix.contains('?') {
            return Err(invalid(
                "the location needs the name of a bucket or container, and takes no credentials or query",
            ));
        }
        let prefix = Path::parse(prefix).map_err(invalid)?;
        // This fails only if a provider is installed already.
        #[expect(deprecated, reason = "decision 0135")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        Ok(Self { bucket, prefix, options, retry_time, network })
    }

    /// The value of a variable, unless it is blank.
    pub(super) fn text(&self, name: &str) -> Option<&'o str> {
        self.options.variables.get(name).map(|value| value.trim()).filter(|it| !it.is_empty())
    }

    /// The value of the first of these variables that is set. It must fit into an HTTP header.
    pub(super) fn variable(&self, names: &[&str]) -> Result<Option<&'o str>, LocationError> {
        match names.iter().find_map(|name| Some((name, self.text(name)?))) {
            Some((name, value)) if !value.bytes().all(|byte| matches!(byte, b' '..=b'~')) => {
                Err(invalid(format!("{name} contains invalid characters")))
            }
            found => Ok(found.map(|(_, value)| value)),
        }
    }

    pub(super) fn transport(&self, add_checksum: Option<AddChecksum>) -> Transport<Network> {
        Transport { inner: self.network.clone(), add_checksum }
    }

    pub(super) fn storage(self, store: impl ObjectStore + PaginatedListStore) -> Arc<dyn Storage> {
        Arc::new(Bucket { store, prefix: self.prefix, retries: Retries::new(self.retry_time) })
    }
}

/// The options of the HTTP client for `endpoint`, which `what` names. `is_only_server` is true if the credentials need no
/// request.
pub(super) fn client_options(
    what: &str,
    endpoint: Option<&str>,
    is_only_server: bool,
) -> Result<ClientOptions, LocationError> {
    let is_plain = endpoint.map_or(Ok(false), |endpoint| is_plain_http(what, endpoint))?;
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(is_plain);
    // Building a client fails on a machine without CA certificates, even if it needs none.
    Ok(options.with_no_system_certificates(is_plain && is_only_server))
}

/// Turns the library's own retries off.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Validates an endpoint, and returns true if it does not use TLS.
pub(super) fn is_plain_http(what: &str, endpoint: &str) -> Result<bool, LocationError> {
    let url = reqwest::Url::parse(endpoint).ok().filter(|_| endpoint.parse::<http::Uri>().is_ok());
    let is_bare = !endpoint.contains(['@', '?', '#']) && endpoint.contains("://");
    match url.as_ref().map(reqwest::Url::scheme) {
        Some(scheme @ ("http" | "https")) if is_bare => Ok(scheme == "http"),
        _ => Err(invalid(format!("{what} must be a URL such as https://HOST:PORT"))),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

pub(super) fn invalid(why: impl ToString) -> LocationError {
    LocationError::Invalid(why.to_string())
}
