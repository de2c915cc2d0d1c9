//! Configures the client for S3 and compatible stores.

use std::collections::BTreeMap;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};

use super::LocationError;
use super::objects::ObjectStorage;

/// Time limit of one request, which transfers a whole file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRIES_MAX: usize = 6;

/// How to reach S3.
#[derive(Clone, Default)]
pub struct S3Options {
    /// The URL of an S3-compatible server. It overrides `AWS_ENDPOINT_URL`.
    pub endpoint: Option<String>,
    /// Without fixed keys, allows asking for the credentials of the instance, container or web identity.
    pub instance_credentials: bool,
    /// The environment. Variables that start with `AWS_` are used, unless they are blank.
    pub variables: BTreeMap<String, String>,
}

/// Opens `BUCKET/PREFIX`. This sends no request.
pub(super) fn open(
    path: &str,
    options: &S3Options,
) -> Result<ObjectStorage<PrefixStore<AmazonS3>>, LocationError> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    // The message must not repeat the location, which may contain a secret.
    if !is_name(bucket) || prefix.contains('?') {
        return Err(invalid(
            "an S3 location needs a bucket name, and takes no credentials or query",
        ));
    }
    let prefix = Path::parse(prefix).map_err(invalid)?;
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let store = configure(options)?.with_bucket_name(bucket).build().map_err(invalid)?;
    Ok(ObjectStorage(PrefixStore::new(store, prefix)))
}

fn configure(options: &S3Options) -> Result<AmazonS3Builder, LocationError> {
    let mut builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT))
        .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() });
    // In the map's order, AWS_DEFAULT_REGION is applied before AWS_REGION, which overrides it.
    for (name, value) in options.variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let (Ok(key), value) = (name.to_ascii_lowercase().parse::<Key>(), value.trim()) else {
            continue;
        };
        if value.is_empty() {
            continue;
        }
        let is_valid = match key {
            Key::Region | Key::DefaultRegion => is_name(value),
            _ => value.bytes().all(|byte| (b' '..=b'~').contains(&byte)),
        };
        if !is_valid {
            return Err(invalid(format!("{name} contains invalid characters")));
        }
        builder = builder.with_config(key, value);
    }
    // Without keys, the library would ask the instance metadata service.
    let keys = [Key::AccessKeyId, Key::SecretAccessKey];
    let has_keys = keys.iter().all(|key| builder.get_config_value(key).is_some());
    if !has_keys && !options.instance_credentials {
        return Err(LocationError::NoCredentials);
    }
    let from_variables =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    if let Some(endpoint) = options.endpoint.clone().or(from_variables) {
        if is_plain_http(&endpoint)? {
            builder = builder.with_allow_http(true);
            // Building a client fails on a machine without CA certificates, even if it needs none.
            let no_certificates = Key::Client(ClientConfigKey::NoSystemCertificates);
            builder = builder.with_config(no_certificates, has_keys.to_string());
        }
        builder = builder.with_config(Key::S3Endpoint, endpoint);
    }
    Ok(builder)
}

/// Validates an endpoint, and returns true if it does not use TLS.
fn is_plain_http(endpoint: &str) -> Result<bool, LocationError> {
    let url = reqwest::Url::parse(endpoint).ok().filter(|_| endpoint.parse::<http::Uri>().is_ok());
    let is_bare = !endpoint.contains(['@', '?', '#']) && endpoint.contains("://");
    match url.as_ref().map(reqwest::Url::scheme) {
        Some(scheme @ ("http" | "https")) if is_bare => Ok(scheme == "http"),
        _ => Err(invalid("the S3 endpoint must be a URL such as https://HOST:PORT")),
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn invalid(why: impl ToString) -> LocationError {
    LocationError::Invalid(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];

    fn options(variables: &[(&str, &str)]) -> S3Options {
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        S3Options { variables: variables.collect(), ..S3Options::default() }
    }

    #[test]
    fn other_credentials_than_fixed_keys_need_permission() {
        for variables in [
            &[][..],
            &KEYS[..1],
            &[("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", " ")],
            &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role")],
        ] {
            let refused = configure(&options(variables)).err();
            assert_eq!(refused, Some(LocationError::NoCredentials), "{variables:?}");
        }
        assert!(configure(&S3Options { instance_credentials: true, ..options(&[]) }).is_ok());
    }

    #[test]
    fn the_endpoint_option_overrides_the_variables() {
        let mut options = options(&[KEYS[0], KEYS[1], ("AWS_ENDPOINT_URL", "http://127.0.0.1:1")]);
        let endpoint =
            |options: &_| configure(options).map(|it| it.get_config_value(&Key::S3Endpoint));
        assert_eq!(endpoint(&options), Ok(Some("http://127.0.0.1:1".to_owned())));
        options.endpoint = Some("https://127.0.0.1:2".to_owned());
        assert_eq!(endpoint(&options), Ok(options.endpoint.clone()));
        for bad in
            ["127.0.0.1:1", "ftp://a", "http://", "http://a b", "http://id:key@a", "http://a:x"]
        {
            options.endpoint = Some(bad.to_owned());
            assert!(matches!(endpoint(&options), Err(LocationError::Invalid(_))), "{bad}");
        }
    }

    #[test]
    fn a_malformed_location_is_refused_without_showing_its_secret() {
        for path in ["", "/prefix", "id:hunter2@bucket/a", "bucket/a?key=hunter2", "bucket/../a"] {
            let Err(LocationError::Invalid(why)) = open(path, &options(&KEYS)) else {
                panic!("{path} was accepted");
            };
            assert!(!why.contains("hunter2"), "{why}");
        }
    }
}
