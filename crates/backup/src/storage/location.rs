//! Turns the location that a user gives into a [`Storage`].

use std::path::Path;
use std::sync::Arc;

use super::directory::{Access, Directory};
use super::s3::{self, S3Options};
use super::{LocationError, Storage};

const S3_SCHEME: &str = "s3://";

/// Opens a directory path, `file:///PATH` or `s3://BUCKET/PREFIX`. The storage needs a tokio runtime.
///
/// # Errors
/// [`LocationError`].
pub fn open(
    location: &str,
    access: Access,
    options: &S3Options,
) -> Result<Arc<dyn Storage>, LocationError> {
    let invalid = |why: String| Err(LocationError::Invalid(why));
    let directory = |path: &Path| Ok(Arc::new(Directory::open(path, access)?) as Arc<dyn Storage>);
    let starts_with = |prefix: &str| {
        location.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix))
    };
    if starts_with(S3_SCHEME) {
        return Ok(Arc::new(s3::open(&location[S3_SCHEME.len()..], options)?));
    }
    // A mistyped URL must not become a local directory.
    if starts_with("s3:") || starts_with("s3//") {
        return invalid(format!("an S3 location starts with {S3_SCHEME}"));
    }
    if starts_with("file:/") {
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
            "gs://bucket",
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
