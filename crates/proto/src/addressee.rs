//! The metadata with which a call names the cluster, and perhaps the store, that it is meant for.
//!
//! Any process may listen at an address that a caller has learned. A node refuses a call for another addressee before
//! it reads the request.

use cribwork_types::{ClusterId, StoreId};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The metadata key of the cluster's id, in decimal.
pub const CLUSTER_METADATA: &str = "cribwork-cluster";
/// The metadata key of the store's id, in decimal.
pub const STORE_METADATA: &str = "cribwork-store";
/// The metadata key that asks a node to relay a call to the member with this advertised address.
pub const FORWARDED_HOST: &str = "tikv-forwarded-host";
/// The error code with which another cluster refuses a call.
pub const WRONG_CLUSTER: &str = "CW-SERVER-WRONG-CLUSTER";

/// A connection whose calls all name one addressee.
pub type Addressed = InterceptedService<Channel, Naming>;

/// The node that a call is meant for. The default names none, for a caller that does not know its cluster yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addressee {
    cluster: Option<ClusterId>,
    store: Option<StoreId>,
}

impl Addressee {
    /// Any node of `cluster`. The id 0 names none.
    pub fn cluster(cluster: ClusterId) -> Self {
        Self { cluster: (cluster.get() != 0).then_some(cluster), store: None }
    }

    /// One store of `cluster`.
    pub fn store(cluster: ClusterId, store: StoreId) -> Self {
        Self { store: Some(store), ..Self::cluster(cluster) }
    }

    /// A request with `message`, for this addressee.
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.name_in(request.metadata_mut());
        request
    }

    /// Makes every call on `channel` name this addressee.
    pub fn on(self, channel: Channel) -> Addressed {
        InterceptedService::new(channel, Naming { addressee: self, address: None })
    }

    /// As [`Self::on`], and the node at the end of `channel` relays each call to the member at `address`. `None` if that
    /// is no valid metadata.
    pub fn through(self, channel: Channel, address: &str) -> Option<Addressed> {
        let address = Some(address.parse().ok()?);
        Some(InterceptedService::new(channel, Naming { addressee: self, address }))
    }

    fn name_in(self, metadata: &mut MetadataMap) {
        if let Some(cluster) = self.cluster {
            metadata.insert(CLUSTER_METADATA, cluster.get().into());
        }
        if let Some(store) = self.store {
            metadata.insert(STORE_METADATA, store.get().into());
        }
    }
}

/// Adds the metadata to each call.
#[derive(Clone, Debug)]
pub struct Naming {
    addressee: Addressee,
    address: Option<AsciiMetadataValue>,
}

impl Interceptor for Naming {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.addressee.name_in(request.metadata_mut());
        if let Some(address) = &self.address {
            request.metadata_mut().insert(FORWARDED_HOST, address.clone());
        }
        Ok(request)
    }
}
