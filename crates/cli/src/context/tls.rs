//! The certificates with which a command connects.

use cribwork_client::Dial;
use cribwork_client::tls::{TlsDial, TlsError};
use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::BoxFuture;
use tonic::transport::Channel;

use crate::args::Certificates;
use crate::output::failure::Failure;

/// Reads the files that the options name; `None` if there are no TLS options.
pub(crate) fn load(options: &Certificates) -> Result<Option<TlsDial>, Failure> {
    if !options.are_given() {
        return Ok(None);
    }
    if options.certs_dir.is_none() && options.tls_ca.is_none() {
        let hint = "pass --certs-dir DIR, or --tls-ca, --tls-cert and --tls-key";
        return Err(Failure::usage("a TLS option is given, but no authority", hint));
    }
    Ok(Some(TlsDial::new(options.own()?)?))
}

/// Lets the health check connect over TLS.
pub(super) struct ProbeConnector(pub(super) TlsDial);

impl Connector for ProbeConnector {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (tls, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move {
            let connected = tls.dial(tuned_endpoint(&address)?).await;
            connected.map_err(|error| TransportError::Unreachable {
                address,
                why: TlsError::explain(&error),
            })
        })
    }
}
