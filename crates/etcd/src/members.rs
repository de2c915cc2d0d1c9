//! [`Members`]: the names and etcd ports of the cluster's stores.
//!
//! The node learns them in the background, so that its member list also has the ports of stores that have failed since.
//! Without those, `etcdctl endpoint health --cluster` would pass over a failed member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::etcd::cribwork::relay::{DescribeRequest, DescribeResponse};
use cribwork_types::namespace::Name;
use cribwork_types::{RuntimeExt, StoreId};
use parking_lot::Mutex;

use crate::route::Router;

/// How long a list of members waits for another node. It then uses what that node said last.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between the checks for stores that have not answered yet.
const LEARN_PERIOD: Duration = Duration::from_secs(1);

pub(crate) struct Members {
    router: Arc<Router>,
    own_name: String,
    /// The last answer of each other store, for each namespace that this node serves.
    known: Mutex<BTreeMap<(Name, StoreId), DescribeResponse>>,
}

impl Members {
    pub(crate) fn start(router: Arc<Router>, own_name: String) -> Arc<Self> {
        let members = Arc::new(Self { router, own_name, known: Mutex::default() });
        for name in members.router.parts.ports.keys() {
            members.router.parts.spawn(members.clone().learn(name.clone()));
        }
        members
    }

    async fn learn(self: Arc<Self>, name: Name) {
        let parts = &self.router.parts;
        loop {
            self.known.lock().retain(|(_, store), _| !parts.addresses.is_removed(*store));
            for store in parts.addresses.all() {
                let is_known = self.known.lock().contains_key(&(name.clone(), store.id));
                if !is_known && parts.multi.store_is_live(store.id) {
                    self.describe(&name, store.id).await;
                }
            }
            parts.runtime.sleep(LEARN_PERIOD).await;
        }
    }

    pub(crate) fn describe_self(&self, name: &Name) -> DescribeResponse {
        let address = self.router.parts.ports.get(name).cloned().unwrap_or_default();
        DescribeResponse { address, name: self.own_name.clone() }
    }

    /// What `store` says, or has said last. Empty if it has never answered.
    pub(crate) async fn describe(&self, name: &Name, store: StoreId) -> DescribeResponse {
        let parts = &self.router.parts;
        if store == parts.store {
            return self.describe_self(name);
        }
        let ask = async {
            let mut relay = self.router.client(store).await.ok()?;
            relay.describe(DescribeRequest { namespace: name.to_string() }).await.ok()
        };
        let (key, limit) = ((name.clone(), store), parts.multi.timeout_for(MEMBER_TIMEOUT, 2));
        if let Ok(Some(described)) = parts.runtime.timeout(limit, ask).await {
            self.known.lock().insert(key.clone(), described.into_inner());
        }
        self.known.lock().get(&key).cloned().unwrap_or_default()
    }
}
