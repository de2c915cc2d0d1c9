//! [`Roster`]: the members that an admin client knows besides its endpoints.
//!
//! A channel to the placement driver keeps them current. An admin client that has no [`crate::Client`] opens its own, but
//! only once it has lived for a while: most make one call, and `init` comes before there is a cluster.

use std::sync::Arc;

use cribwork_types::Runtime;
use parking_lot::Mutex;

use crate::channel::endpoints::REFRESH_PERIOD;
use crate::channel::{Connector, PdChannel};

#[derive(Clone, Default)]
enum Source {
    #[default]
    None,
    Opening,
    /// The channel of a client, whose connector names the cluster in every call.
    Shared(Arc<dyn PdChannel>),
    /// Its own channel, and a connector that names the channel's cluster.
    Own(Arc<dyn PdChannel>, Arc<dyn Connector>),
}

/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Roster(Arc<Mutex<Source>>);

impl Roster {
    pub(crate) fn of(pd: Arc<dyn PdChannel>) -> Self {
        Self(Arc::new(Mutex::new(Source::Shared(pd))))
    }

    pub(crate) fn members(&self) -> Vec<String> {
        match &*self.0.lock() {
            Source::Shared(pd) | Source::Own(pd, _) => pd.member_addresses(),
            Source::None | Source::Opening => Vec::new(),
        }
    }

    /// A connector whose calls any other cluster refuses, if the admin client's own is not one already.
    pub(crate) fn connector(&self) -> Option<Arc<dyn Connector>> {
        match &*self.0.lock() {
            Source::Own(_, connector) => Some(connector.clone()),
            _ => None,
        }
    }

    /// Forgets the cluster, unless it is that of a client. Returns true if it has.
    pub(crate) fn forget(&self) -> bool {
        let mut source = self.0.lock();
        let is_own = matches!(*source, Source::Own(..));
        if is_own {
            *source = Source::None;
        }
        is_own
    }

    /// Soon begins to follow the cluster at `endpoints`, unless it follows one already.
    pub(crate) fn follow(
        &self,
        endpoints: &[String],
        connector: &Arc<dyn Connector>,
        runtime: &Arc<dyn Runtime>,
    ) {
        {
            let mut source = self.0.lock();
            if !matches!(*source, Source::None) {
                return;
            }
            *source = Source::Opening;
        }
        let roster = Arc::downgrade(&self.0);
        let endpoints = endpoints.to_vec();
        let connector = connector.clone();
        let clock = runtime.clone();
        runtime.spawn(Box::pin(async move {
            loop {
                clock.sleep(REFRESH_PERIOD).await;
                let Some(roster) = roster.upgrade() else { return };
                if let Ok(pd) = connector.connect_pd(&endpoints).await {
                    let bound = pd.cluster().and_then(|cluster| connector.for_cluster(cluster));
                    *roster.lock() = Source::Own(pd, bound.unwrap_or(connector));
                    return;
                }
            }
        }));
    }
}
