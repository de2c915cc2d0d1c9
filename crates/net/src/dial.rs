//! Lets the SDK connect as the node: through the node's network, and with its certificate.

use std::sync::Arc;

use cribwork_client::Dial;
use cribwork_transport::Connector;
use cribwork_types::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Error};
use tower::service_fn;

/// Opens the SDK's connections with a node's connector.
pub struct NodeDial(pub Arc<dyn Connector>);

impl Dial for NodeDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, Error>> {
        let address = endpoint.uri().authority().map(ToString::to_string).unwrap_or_default();
        let connecting = self.0.connect(&address);
        Box::pin(async move {
            let error = match connecting.await {
                Ok(channel) => return Ok(channel),
                Err(error) => error,
            };
            // tonic's error has no public constructor, so a connector that fails produces it.
            let fail =
                move |_: Uri| std::future::ready(Err::<TokioIo<TcpStream>, _>(error.clone()));
            endpoint.connect_with_connector(service_fn(fail)).await
        })
    }
}
