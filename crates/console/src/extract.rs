//! Extractors that fail with an [`ApiError`]. Those of axum fail with plain text.

use std::fmt::Display;

use axum::extract::{FromRequest, FromRequestParts, Request};
use bytes::Bytes;
use http::request::Parts;
use serde::de::DeserializeOwned;

use crate::error::ApiError;

fn malformed(part: &str, error: impl Display) -> ApiError {
    let hint = "/api/v1/openapi.json describes each route's parameters";
    ApiError::invalid(format!("the request's {part} is invalid: {error}"), hint)
}

/// The parameters in a request's path.
pub struct Path<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let parsed = axum::extract::Path::<T>::from_request_parts(parts, state).await;
        parsed.map(|path| Self(path.0)).map_err(|error| malformed("path", error))
    }
}

/// A request's query string.
pub struct Query<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = parts.uri.query().unwrap_or_default();
        serde_urlencoded::from_str(query).map(Self).map_err(|error| malformed("query", error))
    }
}

/// A request's JSON body. The console has checked its size and media type already.
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> JsonBody<T> {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ApiError> {
        // serde would also fill a struct from an array.
        if !bytes.trim_ascii_start().starts_with(b"{") {
            return Err(malformed("body", "expected a JSON object"));
        }
        serde_json::from_slice(bytes).map(Self).map_err(|error| malformed("body", error))
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let read = <Bytes as FromRequest<S>>::from_request(request, state).await;
        Self::parse(&read.map_err(|error| malformed("body", error))?)
    }
}
