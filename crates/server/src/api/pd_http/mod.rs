//! PD's HTTP API, which TiKV's clients expect on the gRPC port.
//!
//! A route has no access of its own. It makes gRPC calls on behalf of its connection, through the layer that admits all
//! calls, so the same TLS level, rights and audit log apply.
//!
//! - `routes`: the calls that each route makes.
//! - `shapes`: PD's JSON documents.

mod routes;
mod shapes;

use std::task::{Context, Poll};

use axum::Json;
use axum::response::IntoResponse;
use cribwork_types::BoxFuture;
use futures::future::Either;
use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::BoxCloneService;
use tower::{BoxError, Service, ServiceExt};

/// Size limit of a request's body.
const BODY_BYTES_MAX: usize = 16 << 10;

/// The port's gRPC services, as one connection may call them.
type Services = BoxCloneService<Request<Body>, Response<Body>, Status>;

/// The layer that takes PD's routes, and all of HTTP/1.1, away from the gRPC router.
#[derive(Clone)]
pub(super) struct PdHttp<S>(pub(super) S);

impl<S> Service<Request<Body>> for PdHttp<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send, Error: Into<BoxError>>
        + Clone
        + Send
        + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.version() == Version::HTTP_2 && !request.uri().path().starts_with("/pd/") {
            return Either::Left(self.0.call(request));
        }
        let connection = request.extensions().clone();
        let services = self.0.clone().map_request(move |mut call: Request<Body>| {
            call.extensions_mut().extend(connection.clone());
            call
        });
        let services = BoxCloneService::new(services.map_err(|it| Status::from_error(it.into())));
        let responding = respond(services, request);
        Either::Right(Box::pin(async move { Ok(responding.await) }))
    }
}

fn respond(services: Services, request: Request<Body>) -> BoxFuture<Response<Body>> {
    Box::pin(async move {
        let is_http1 = request.version() != Version::HTTP_2;
        let mut response = match answer(services, request).await {
            Ok(document) => Json(document).into_response(),
            // PD's errors are JSON strings too.
            Err(status) => (http_status(status.code()), Json(status.message())).into_response(),
        };
        if is_http1 {
            // The port limits the bytes of an HTTP/1.1 connection, so each carries one request.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.map(Body::new)
    })
}

async fn answer(services: Services, request: Request<Body>) -> Result<Value, Status> {
    let (head, body) = request.into_parts();
    // Any web page can make a browser send a request to this port.
    let agent = head.headers.get(header::USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
    if head.headers.contains_key(header::ORIGIN) || agent.starts_with(b"Mozilla/") {
        return Err(Status::permission_denied(
            "this is the gRPC port, which serves no browser; `cribwork console` prints the address of the console",
        ));
    }
    let too_large = |_| {
        Status::invalid_argument(format!(
            "the body is incomplete, or exceeds {BODY_BYTES_MAX} bytes"
        ))
    };
    let body = axum::body::to_bytes(axum::body::Body::new(body), BODY_BYTES_MAX)
        .await
        .map_err(too_large)?;
    routes::route(services, &head.method, &head.uri, &body).await
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
