//! Mutual TLS (feature `tls`).
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use cribwork_client::tls::{Paths, TlsDial};
//! use cribwork_client::{Client, ClientOptions};
//!
//! let tls = TlsDial::new(Paths::of_user("certs".as_ref(), "alice")?)?;
//! let client = Client::connect_tls(ClientOptions::new(["127.0.0.1:20160"]), tls).await?;
//! # Ok(())
//! # }
//! ```

use std::sync::Arc;

use cribwork_tls::{ClientTls, connect_channel};
pub use cribwork_tls::{Paths, TlsError};
use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{AdminClient, Client, ClientError, ClientOptions, Dial, GrpcConnector};

/// Opens connections over TLS. It rereads its files for each connection, so a renewed certificate needs no restart.
/// While they are invalid, it uses the last valid set. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TlsDial {
    paths: Arc<Paths>,
    last: Arc<Mutex<ClientTls>>,
}

impl TlsDial {
    /// Reads the files at `paths`. A relative path keeps its meaning if the process changes its directory later.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable, or the key does not match the certificate.
    pub fn new(mut paths: Paths) -> Result<Self, TlsError> {
        let last = Arc::new(Mutex::new(ClientTls::load(&paths)?));
        for path in [&mut paths.ca, &mut paths.key].into_iter().chain(&mut paths.certificate) {
            // This fails only for a path that the client does not read, such as an empty one.
            if let Ok(absolute) = std::path::absolute(&path) {
                *path = absolute;
            }
        }
        Ok(Self { paths: Arc::new(paths), last })
    }

    fn current(&self) -> ClientTls {
        match ClientTls::load(&self.paths) {
            Ok(loaded) => *self.last.lock() = loaded,
            Err(error) => {
                tracing::warn!(%error, "cannot reload the certificates; keeping the old ones")
            }
        }
        self.last.lock().clone()
    }

    /// A connector that uses these certificates, for [`Client::connect_with`].
    pub fn connector(&self, options: &ClientOptions, runtime: Arc<dyn Runtime>) -> GrpcConnector {
        let connect_timeout = options.connect_timeout.min(options.timeout);
        GrpcConnector::new(runtime, connect_timeout, options.attempt_timeout)
            .with_dial(Arc::new(self.clone()))
    }
}

impl Dial for TlsDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let files = self.clone();
        Box::pin(connect_channel(endpoint, move |uri: Uri| {
            let tls = files.current();
            async move { tls.dial(&uri).await }
        }))
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl Client {
    /// As [`Self::connect_with_options`], over TLS.
    ///
    /// # Errors
    /// As [`Self::connect_to`]; [`ClientError::Refused`] with a `CW-TLS` code if either side rejects the other.
    pub async fn connect_tls(options: ClientOptions, tls: TlsDial) -> Result<Self, ClientError> {
        let runtime = crate::runtime::current()?;
        let connector = tls.connector(&options, runtime.clone());
        Self::connect_with(options, Arc::new(connector), runtime).await
    }
}

impl AdminClient {
    /// As [`Self::from_options`], over TLS.
    ///
    /// # Errors
    /// As [`Self::from_options`].
    pub fn from_tls(options: ClientOptions, tls: TlsDial) -> Result<Self, ClientError> {
        let runtime = crate::runtime::current()?;
        let connector = tls.connector(&options, runtime.clone());
        Ok(Self::with_connector(options, Arc::new(connector), runtime))
    }
}
