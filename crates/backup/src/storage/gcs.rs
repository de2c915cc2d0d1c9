//! Configures the client for Google Cloud Storage.

use std::error::Error;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use object_store::client::HttpRequest;
use object_store::gcp::GoogleCloudStorageBuilder;

use super::remote::{Remote, client_options, invalid, no_retries};
use super::{LocationError, Storage};

const TOKEN: &str = "GOOGLE_BEARER_TOKEN";
const KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const ENDPOINT: &str = "GOOGLE_BASE_URL";

/// Opens a bucket. This sends no request.
pub(super) fn open(remote: Remote<'_>) -> Result<Arc<dyn Storage>, LocationError> {
    let (token, endpoint) = (remote.variable(&[TOKEN])?, remote.variable(&[ENDPOINT])?);
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(remote.bucket)
        .with_client_options(client_options(ENDPOINT, endpoint, token.is_some())?)
        // A bulk deletion needs the JSON API, and would report its failure in a response with status 200.
        .with_disable_bulk_delete(true)
        .with_retry(no_retries())
        .with_http_connector(remote.transport(Some(Arc::new(add_checksum))));
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint.trim_end_matches('/'));
    }
    let (builder, source) = if let Some(token) = token {
        (builder.with_bearer_token(token), TOKEN)
    } else if let Some(key) = remote.text(KEY) {
        (builder.with_service_account_key(key), KEY)
    } else if let Some(path) = remote.text(KEY_FILE) {
        std::fs::metadata(path)
            .map_err(|error| invalid(format!("cannot read the file in {KEY_FILE}: {error}")))?;
        (builder.with_application_credentials(path), KEY_FILE)
    } else if remote.options.instance_credentials {
        (builder, "the default credentials of gcloud")
    } else {
        // The library would ask the metadata server.
        return Err(LocationError::NoCredentials);
    };
    let store = builder.build().map_err(|error| match error {
        object_store::Error::Generic { store: "HTTP client", .. } => invalid(error),
        // The library's message may quote the key.
        _ => invalid(format!("cannot use {source} as the JSON key of a service account or a user")),
    })?;
    Ok(remote.storage(store))
}

fn add_checksum(request: &mut HttpRequest, content: &[u8]) -> Result<(), Box<dyn Error>> {
    let checksum = BASE64_STANDARD.encode(crc32c::crc32c(content).to_be_bytes());
    request.headers_mut().insert("x-goog-hash", format!("crc32c={checksum}").try_into()?);
    Ok(())
}
