//! Turns the location that a user gives into a [`Storage`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::client::ReqwestConnector;

use super::directory::{Access, Directory};
use super::remote::Remote;
use super::retry::RETRY_TIME;
use super::transport::Network;
use super::{LocationError, Storage, azure, gcs, s3};

type OpenRemote = fn(Remote<'_>) -> Result<Arc<dyn Storage>, LocationError>;

/// The object stores, by their schemes.
const STORES: [(&str, OpenRemote); 3] = [("s3", s3::open), ("gs", gcs::open), ("az", azure::open)];
/// Schemes of other tools. Like those above, they start a mistyped URL rather than the name of a directory.
const OTHER_SCHEMES: [&str; 6] = ["s3a", "gcs", "azure", "abfss", "http", "https"];

/// How to reach an object store.
#[derive(Clone, Default)]
pub struct S3Options {
    /// The URL of an S3-compatible server. It overrides `AWS_ENDPOINT_URL`.
    pub endpoint: Option<String>,
    /// Without fixed keys, allows asking for the credentials of the instance, container or web identity.
    pub instance_credentials: bool,
    /// The environment. Variables that start with `AWS_`, `GOOGLE_` or `AZURE_` are used, unless they are blank.
    pub variables: BTreeMap<String, String>,
}

/// Opens a directory path, `file:///PATH`, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. The
/// storage needs a tokio runtime. It retries a request to an object store for up to five minutes.
///
/// # Errors
/// [`LocationError`].
pub fn open(
    location: &str,
    access: Access,
    options: &S3Options,
) -> Result<Arc<dyn Storage>, LocationError> {
    open_with_retry_time(location, access, options, None)
}

/// Like [`open`], with another time for retries.
///
/// # Errors
/// [`LocationError`].
#[doc(hidden)]
pub fn open_with_retry_time(
    location: &str,
    access: Access,
    options: &S3Options,
    retry_time: Option<Duration>,
) -> Result<Arc<dyn Storage>, LocationError> {
    let network = Arc::new(ReqwestConnector::default());
    open_on(network, location, access, options, retry_time.unwrap_or(RETRY_TIME))
}

/// One spelling for all that name the same location: an absolute path, or a URL without a final slash.
#[doc(hidden)]
pub fn canonical_location(location: &str) -> String {
    let url = reqwest::Url::parse(location).ok().filter(|url| url.scheme() == "file");
    let path = match (url.and_then(|url| url.to_file_path().ok()), location.split_once("://")) {
        (Some(path), _) => path,
        (None, Some((scheme, rest))) => {
            return format!("{}://{}", scheme.to_lowercase(), rest.trim_end_matches('/'));
        }
        (None, None) => std::path::absolute(location).unwrap_or_else(|_| location.into()),
    };
    // The directory itself is missing if a backup could not create it.
    let resolved = path.ancestors().find_map(|ancestor| {
        Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?))
    });
    resolved.unwrap_or(path).components().as_path().display().to_string()
}

pub(super) fn open_on(
    network: Network,
    location: &str,
    access: Access,
    options: &S3Options,
    retry_time: Duration,
) -> Result<Arc<dyn Storage>, LocationError> {
    let invalid = |why: String| Err(LocationError::Invalid(why));
    let directory = |path: &Path| Ok(Arc::new(Directory::open(path, access)?) as Arc<dyn Storage>);
    let after = |prefix: &str| {
        let (start, rest) = location.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then_some(rest)
    };
    // A mistyped URL must not become a local directory.
    let resembles =
        |scheme| after(scheme).is_some_and(|it| it.starts_with([':', ';']) || it.starts_with("//"));
    if let Some((scheme, open)) = STORES.into_iter().find(|(scheme, _)| resembles(scheme)) {
        return match after(&format!("{scheme}://")) {
            None => invalid(format!("the location must start with {scheme}://")),
            Some(_) if scheme != "s3" && options.endpoint.is_some() => {
                invalid(format!("--s3-endpoint does not apply to {scheme}://"))
            }
            Some(path) => open(Remote::new(path, options, retry_time, network)?),
        };
    }
    if let Some(scheme) = OTHER_SCHEMES.into_iter().find(|scheme| resembles(scheme)) {
        return invalid(format!("the scheme {scheme:?} is not supported"));
    }
    if after("file:/").is_some() {
        let url = reqwest::Url::parse(location).ok().filter(|_| !location.contains(['?', '#']));
        return match url.and_then(|url| url.to_file_path().ok()) {
            Some(path) => directory(&path),
            None => {
                invalid("a file URL has only an absolute path, as in file:///backups".to_owned())
            }
        };
    }
    match location.split_once(":/").filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, _)) => invalid(format!("the scheme {scheme:?} is not supported")),
        None if location.trim().is_empty() => invalid("the location is empty".to_owned()),
        None => directory(Path::new(location)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_not_taken_for_a_directory() {
        let open = |location: &str| open(location, Access::Existing, &S3Options::default()).err();
        for location in [
            "",
            " ",
            "s3:/bucket",
            "s3:bucket",
            "s3//bucket",
            "file:///a#1",
            "s3;//bucket",
            "gs:bucket",
            "gs//bucket",
            "gcs://bucket",
            "gcs:bucket",
            "az:/container",
            "AZ//container",
            "https//account/container",
            "http://a/b",
            "file://backups/a",
        ] {
            assert!(matches!(open(location), Some(LocationError::Invalid(_))), "{location}");
        }
        assert_eq!(open("S3://bucket"), Some(LocationError::NoCredentials));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        assert_eq!((open(path), open(&format!("file://{path}"))), (None, None));
    }
}
