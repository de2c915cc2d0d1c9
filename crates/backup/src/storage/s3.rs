//! Configures the client for S3 and compatible stores.

use std::io::Read as _;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{Certificate, ClientOptions};

use super::remote::{Remote, client_options, invalid, is_name, no_retries};
use super::{LocationError, Storage};

/// The limit of the file in `AWS_CA_BUNDLE`. A system's whole bundle has about 200 KiB.
const BUNDLE_BYTES_MAX: u64 = 16 << 20;

/// Opens a bucket. This sends no request.
pub(super) fn open(remote: Remote<'_>) -> Result<Arc<dyn Storage>, LocationError> {
    // Without keys, the library would ask the instance metadata service.
    let has_keys =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].iter().all(|it| remote.text(it).is_some());
    if !has_keys && !remote.options.instance_credentials {
        return Err(LocationError::NoCredentials);
    }
    let from_variables =
        remote.variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])?;
    let endpoint = remote.options.endpoint.as_deref().or(from_variables);
    let mut client = client_options("the S3 endpoint", endpoint, has_keys)?;
    if let Some(path) = remote.text("AWS_CA_BUNDLE") {
        client = trust_only(client, path)?;
    }
    let mut builder = AmazonS3Builder::new().with_client_options(client);
    if sends_checksums(&remote)? {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    builder = with_variables(builder, &remote)?;
    if let Some(endpoint) = endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint);
        if endpoint.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:")) {
            builder = builder.with_allow_http(true);
        }
    }
    // A bulk deletion would report its failure in a response with status 200.
    let builder = builder.with_config(Key::DisableBulkDelete, "true").with_retry(no_retries());
    let builder = builder.with_http_connector(remote.transport(None));
    let store = builder.with_bucket_name(remote.bucket).build().map_err(invalid)?;
    Ok(remote.storage(store))
}

/// Applies every variable that the library knows.
fn with_variables(
    mut builder: AmazonS3Builder,
    remote: &Remote<'_>,
) -> Result<AmazonS3Builder, LocationError> {
    // In the map's order, AWS_DEFAULT_REGION is applied before AWS_REGION, which overrides it.
    for name in remote.options.variables.keys().filter(|name| name.starts_with("AWS_")) {
        let Ok(key) = name.to_ascii_lowercase().parse::<Key>() else { continue };
        let Some(value) = remote.variable(&[name])? else { continue };
        if matches!(key, Key::Region | Key::DefaultRegion) && !is_name(value) {
            return Err(invalid(format!("{name} contains invalid characters")));
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

/// Some compatible stores refuse the checksum header. The AWS SDKs have this variable for them.
fn sends_checksums(remote: &Remote<'_>) -> Result<bool, LocationError> {
    const NAME: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
    match remote.text(NAME).map(str::to_ascii_lowercase).as_deref() {
        None | Some("when_supported") => Ok(true),
        Some("when_required") => Ok(false),
        Some(_) => Err(invalid(format!("{NAME} must be when_supported or when_required"))),
    }
}

/// Replaces the system's authorities with those in a PEM file, as the AWS SDKs do.
fn trust_only(client: ClientOptions, path: &str) -> Result<ClientOptions, LocationError> {
    let mut pem = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(BUNDLE_BYTES_MAX).read_to_end(&mut pem))
        .map_err(|error| invalid(format!("cannot read the file in AWS_CA_BUNDLE: {error}")))?;
    let authorities = Certificate::from_pem_bundle(&pem).unwrap_or_default();
    if authorities.is_empty() {
        return Err(invalid("the file in AWS_CA_BUNDLE holds no certificates in PEM format"));
    }
    let client = client.with_no_system_certificates(true);
    Ok(authorities.into_iter().fold(client, ClientOptions::with_root_certificate))
}
