//! The metadata with which a call names the cluster, and perhaps the store, that it is meant for.
//!
//! Any process may listen at an address that a caller has learned. A node refuses a call for another addressee before
//! it reads the request.

use cribwork_types::{ClusterId, StoreId};
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The metadata key of the cluster's id, in decimal.
pub const CLUSTER_METADATA: &str = "cribwork-cluster";
/// The metadata key of the store's id, in decimal.
pub const STORE_METADATA: &str = "cribwork-store";
/// The error code with which another cluster refuses a call.
pub const WRONG_CLUSTER: &str = "CW-SERVER-WRONG-CLUSTER";

/// A connection whose calls all name one addressee.
pub type Addressed = InterceptedService<Channel, Addressee>;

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
        InterceptedService::new(channel, self)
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

impl Interceptor for Addressee {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.name_in(request.metadata_mut());
        Ok(request)
    }
}
