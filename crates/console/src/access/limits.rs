//! The size and time limits of a request.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use cribwork_types::{Runtime, RuntimeExt};
use futures::StreamExt;
use http::StatusCode;
use http::request::Parts;

use crate::error::ApiError;

/// Size limit of the URL and the headers. It is below the port's, which cannot respond with JSON.
const HEAD_BYTES_MAX: usize = 32 << 10;
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

fn too_large(status: StatusCode, part: &str, max: usize) -> ApiError {
    let message = format!("a request's {part} may have at most {} KiB", max >> 10);
    ApiError::new(status, "CW-CONSOLE-TOO-LARGE", message, "send a smaller request")
}

pub(super) fn check_head(head: &Parts) -> Result<(), ApiError> {
    let url = head.uri.path_and_query().map_or(0, |it| it.as_str().len());
    let headers: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    match url + headers <= HEAD_BYTES_MAX {
        true => Ok(()),
        false => Err(too_large(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "URL and headers",
            HEAD_BYTES_MAX,
        )),
    }
}

/// Reads a whole body.
pub(super) async fn read_body(runtime: &dyn Runtime, body: Body) -> Result<Vec<u8>, ApiError> {
    runtime.timeout(BODY_TIMEOUT, collect(body)).await.map_err(|_| {
        let message = format!("the request's body did not arrive within {BODY_TIMEOUT:?}");
        ApiError::new(StatusCode::REQUEST_TIMEOUT, "CW-CONSOLE-TIMEOUT", message, "send it again")
    })?
}

async fn collect(body: Body) -> Result<Vec<u8>, ApiError> {
    let oversized = || too_large(StatusCode::PAYLOAD_TOO_LARGE, "body", BODY_BYTES_MAX);
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(oversized());
    }
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::<u8>::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| {
            ApiError::invalid(error.to_string(), "check the body's length and encoding")
        })?;
        if bytes.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(oversized());
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use cribwork_server::TokioRuntime;
    use futures::stream;

    use super::*;

    type Chunk = std::io::Result<Vec<u8>>;

    #[tokio::test(start_paused = true)]
    async fn a_body_is_limited_in_size_and_time() {
        let runtime = TokioRuntime::new(tokio::runtime::Handle::current());
        for (body, expected) in [
            (Body::from(vec![0_u8; BODY_BYTES_MAX]), Ok(BODY_BYTES_MAX)),
            (Body::from(vec![0_u8; BODY_BYTES_MAX + 1]), Err(413)),
            (Body::from_stream(stream::repeat_with(|| Chunk::Ok(vec![0; 999]))), Err(413)),
            (Body::from_stream(stream::pending::<Chunk>()), Err(408)),
        ] {
            let read = read_body(&runtime, body).await;
            assert_eq!(read.map(|it| it.len()).map_err(|it| it.status.as_u16()), expected);
        }
    }
}
