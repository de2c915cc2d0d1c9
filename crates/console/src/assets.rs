//! The console's pages. The build script bundles them, and the binary embeds them.

use axum::Router;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, StatusCode};
use sha2::{Digest, Sha256};

/// The path of the console's page.
pub(crate) const HOME: &str = "/ui";
/// Bytes of a file's SHA-256 that make its entity tag.
const TAG_BYTES: usize = 16;

macro_rules! bundled {
    ($name:literal) => {
        include_str!(concat!(env!("OUT_DIR"), "/bundle/", $name))
    };
}

/// Each file's path, media type and contents.
static FILES: [(&str, &str, &str); 5] = [
    (HOME, "text/html; charset=utf-8", bundled!("index.html")),
    ("/ui/app.js", "text/javascript; charset=utf-8", bundled!("app.js")),
    ("/ui/app.css", "text/css; charset=utf-8", bundled!("app.css")),
    ("/ui/icon.svg", "image/svg+xml", bundled!("icon.svg")),
    ("/ui/licenses.txt", "text/plain; charset=utf-8", bundled!("licenses.txt")),
];

pub(crate) fn routes() -> Router {
    let mut router = Router::new().route("/", get(go_home)).route("/ui/", get(go_home));
    for (path, media_type, text) in FILES {
        let tag = format!("\"{}\"", hex::encode(&Sha256::digest(text)[..TAG_BYTES]));
        let handler =
            move |headers: HeaderMap| async move { file(&headers, &tag, media_type, text) };
        router = router.route(path, get(handler));
    }
    router
}

async fn go_home() -> Redirect {
    Redirect::temporary(HOME)
}

/// Browsers revalidate on every load, so that they get the new files after an upgrade.
fn file(request: &HeaderMap, tag: &str, media_type: &str, text: &'static str) -> Response {
    let headers = [(CONTENT_TYPE, media_type), (ETAG, tag), (CACHE_CONTROL, "no-cache")];
    let cached = request.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    match cached.is_some_and(|tags| tags.contains(tag)) {
        true => (StatusCode::NOT_MODIFIED, headers).into_response(),
        false => (headers, text).into_response(),
    }
}
