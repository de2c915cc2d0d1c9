//! Turns the location that a user gives into a [`Storage`].

use std::path::Path;
use std::sync::Arc;

use super::directory::{Access, Directory};
use super::s3::{self, S3Options};
use super::{LocationError, Storage};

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
    let is_scheme = |text: &str| !text.is_empty() && !text.contains('/');
    // A single slash counts too: `s3:/bucket` must not become a local directory.
    let Some((scheme, rest)) = location.split_once(":/").filter(|(first, _)| is_scheme(first))
    else {
        if location.trim().is_empty() {
            return invalid("the location is empty".to_owned());
        }
        return Ok(Arc::new(Directory::open(Path::new(location), access)?));
    };
    match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix('/')) {
        ("s3", Some(path)) => Ok(Arc::new(s3::open(path, options)?)),
        ("s3", None) => invalid("an S3 location starts with s3://".to_owned()),
        ("file", _) => match reqwest::Url::parse(location)
            .ok()
            .and_then(|it| it.to_file_path().ok())
        {
            Some(path) => Ok(Arc::new(Directory::open(&path, access)?)),
            None => invalid("a file URL needs an absolute path, as in file:///backups".to_owned()),
        },
        _ => invalid(format!("the scheme {scheme:?} is not supported")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_not_taken_for_a_directory() {
        let open = |location: &str| open(location, Access::Existing, &S3Options::default()).err();
        for location in ["", " ", "s3:/bucket", "gs://bucket", "http://a/b", "file://backups/a"] {
            assert!(matches!(open(location), Some(LocationError::Invalid(_))), "{location}");
        }
        assert_eq!(open("S3://bucket"), Some(LocationError::NoCredentials));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        assert_eq!((open(path), open(&format!("file://{path}"))), (None, None));
    }
}
