//! A gateway call over a WebSocket. The client's messages are the request's body, and each response is one message.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_rpc::admission::disconnect;
use cribwork_security::Session;
use futures::{SinkExt, StreamExt, stream};
use http::header::{AUTHORIZATION, COOKIE, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tonic::Status;
use tonic::body::Body;

use super::super::services::Services;
use super::methods::Method;
use super::{call, response};

/// Size limit of a client's message. It is small, because a partly received one is outside the inbound quota.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const READ_BUFFER_BYTES: usize = 4096;
/// A browser cannot set a header, so it offers the subprotocols `Bearer, TOKEN`, or has a cookie.
const BEARER: &str = "Bearer";
const TOKEN_COOKIE: &str = "token=";

pub(super) fn is_handshake(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Answers the handshake, and starts the call in a task that ends with the connection.
pub(super) fn accept(
    services: Arc<Services>,
    session: Arc<Session>,
    method: &'static Method,
    mut request: Request<Body>,
) -> Response<Body> {
    let upgrade = hyper::upgrade::on(&mut request);
    let request = request.map(drop);
    let mut accepted = match create_response_with_body(&request, Body::empty) {
        Ok(accepted) => accepted,
        Err(error) => return response::error(&Status::invalid_argument(error.to_string())),
    };
    let mut headers = request.headers().clone();
    let text =
        |name| request.headers().get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let offered = text(SEC_WEBSOCKET_PROTOCOL).strip_prefix(BEARER);
    if offered.is_some() {
        accepted.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let cookie = text(COOKIE).split(';').find_map(|it| it.trim().strip_prefix(TOKEN_COOKIE));
    if let Some(Ok(token)) =
        cookie.or(offered).map(|it| HeaderValue::from_str(it.trim_matches([',', ' '])))
    {
        headers.insert(AUTHORIZATION, token);
    }
    let (runtime, closing) = (services.runtime.clone(), session.permit.closing().clone());
    runtime.spawn_request(Box::pin(async move {
        let serving = serve(services, session, method, headers, upgrade);
        if let Some(Err(error)) = closing.run_until_cancelled(serving).await {
            tracing::debug!(%error, "a WebSocket failed");
        }
    }));
    accepted
}

async fn serve(
    services: Arc<Services>,
    session: Arc<Session>,
    method: &'static Method,
    headers: HeaderMap,
    upgrade: OnUpgrade,
) -> Result<(), Error> {
    let io = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX));
    let (mut output, mut input) =
        WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await.split();
    let (requests, mut received) = mpsc::channel::<Result<Bytes, Infallible>>(1);
    let count = if method.descriptor.is_client_streaming() { usize::MAX } else { 1 };
    let body = stream::poll_fn(move |context| received.poll_recv(context)).take(count);
    let body = Body::new(axum::body::Body::from_stream(body));
    let reading = async {
        while let Some(message) = input.next().await.transpose()? {
            if message.is_text() || message.is_binary() {
                // It fails if the call takes no more requests.
                drop(requests.send(Ok(message.into_data())).await);
            }
        }
        Ok::<(), Error>(())
    };
    let close = disconnect(Some(session.permit.clone()));
    let recipient = services.node.upgrade().map(|it| it.admission().responses().recipient(close));
    let writing = async {
        let response = call::call(services, session, method, headers, body).await;
        let mut lines = axum::body::Body::new(response.into_body()).into_data_stream();
        while let Some(Ok(line)) = lines.next().await {
            let _charge = recipient.as_ref().map(|it| it.charge(line.len()));
            output.send(Message::text(String::from_utf8_lossy(&line).trim_end())).await?;
        }
        output.close().await
    };
    let ended = tokio::select! {
        biased;
        ended = reading => ended,
        ended = writing => ended,
    };
    if let Err(Error::Capacity(error)) = &ended {
        let status = Status::resource_exhausted(format!("{error}: send it with POST"));
        output.send(Message::text(response::error_line(&status).trim_end())).await?;
    }
    ended
}
