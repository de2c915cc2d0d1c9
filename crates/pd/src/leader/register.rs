//! Store registration: nodes that join, change their address, or return without their data.

use std::time::Duration;

use cribwork_placement::{IdAllocator, IdKind, PlannedStore, StoreState};
use cribwork_proto::cribwork::admin::{IdentifyRequest, RegisterRequest, RegisterResponse};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::mutant;
use cribwork_types::{FeatureLevel, RuntimeExt, StoreId};

use super::PlacementDriver;
use super::forward::forwarded;
use super::meta_storage;
use super::state::LeaderState;
use super::view::DOWN_AFTER;

/// Stands in for the registering process of a store from the bootstrap plan, once that store has sent a heartbeat.
const PLANNED: u64 = 0;

/// Part of the error for a store of the bootstrap plan that tries to register as a new store. Joining nodes match on
/// it, including those of released builds, so it must not change.
pub const AWAITS_INIT: &str = "waits for its part of `init`";
/// How long the first placement leader waits for the zone of a store.
const FIRST_ZONE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of a zone or HTTP address, in bytes. Every heartbeat response repeats those of all stores.
const LABEL_BYTES_MAX: usize = 300;

/// Rejects a zone or HTTP address that is too long, unless the store already has it.
fn check_labels(reported: &StoreInfo, known: Option<&StoreInfo>) -> Result<(), ServerError> {
    let labels = [
        ("zone", &reported.zone, known.map(|it| &it.zone)),
        ("HTTP address", &reported.http, known.map(|it| &it.http)),
    ];
    for (name, label, before) in labels {
        let bytes = label.len();
        if bytes > LABEL_BYTES_MAX && before != Some(label) {
            let why =
                format!("the {name} has {bytes} bytes, at most {LABEL_BYTES_MAX} are allowed");
            return Err(ServerError::Invalid(why));
        }
    }
    Ok(())
}

/// Rejects an address that other nodes could not connect to.
fn check_address(address: &str) -> Result<(), ServerError> {
    let port = address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
    match port {
        Some((host, Ok(port))) if !host.is_empty() && port != 0 && address.len() <= 300 => Ok(()),
        _ => Err(ServerError::Invalid(format!("{address:?} is not a HOST:PORT address"))),
    }
}

/// The sender of a registration request.
enum Caller {
    /// A store that already has an id.
    Known(StoreInfo),
    /// A node that needs an id. `replaces` is the previous store at its address, whose data is lost.
    New { replaces: Option<StoreInfo> },
}

/// What a registration changes.
struct Registered {
    info: StoreInfo,
    replaced: Option<StoreInfo>,
    ids: IdAllocator,
    is_new: bool,
}

impl LeaderState {
    /// True if a store has been silent long enough to count as down. False on a leader that only just took over.
    pub(super) fn is_silent(&self, store: StoreId, now: Duration) -> bool {
        let heartbeat = self.store_stats.get(&store).map(|stats| stats.at).unwrap_or_default();
        let registered = self.registered_at.get(&store).copied().unwrap_or_default();
        now.saturating_sub(heartbeat.max(registered).max(self.took_over_at)) >= DOWN_AFTER
    }

    /// Refuses to replace `old` while ranges have no quorum without it. Its directory may only be missing, as when a
    /// volume is not mounted, and the node must then return with it.
    fn check_replaceable(&self, old: &StoreInfo, now: Duration) -> Result<(), ServerError> {
        let needing = self.directory.count(|layout| {
            let voters = layout.voters();
            let live = voters.iter().filter(|store| !self.is_silent(**store, now));
            voters.contains(&old.id) && 2 * live.count() <= voters.len()
        });
        if needing == 0 || mutant!("needed-store-replaced") {
            return Ok(());
        }
        Err(ServerError::Invalid(format!(
            "{} is store {}, without which {needing} ranges have no quorum: start this node with that \
             store's data directory, or start the other stopped nodes; if their data is lost, see \
             `cribwork store recover --help`",
            old.address, old.id
        )))
    }

    fn caller(&self, request: &RegisterRequest, now: Duration) -> Result<Caller, ServerError> {
        if request.store_id != 0 {
            let known = self.stores.get(&StoreId(request.store_id)).cloned();
            let missing = || ServerError::NotFound(format!("store {}", request.store_id));
            return known.map(Caller::Known).ok_or_else(missing);
        }
        let is_current = |it: &&StoreInfo| {
            it.address == request.address && it.state != StoreState::Decommissioned
        };
        // Of several stores with the same address, only the newest can still be there.
        let Some(last) = self.stores.values().rev().find(is_current) else {
            return Ok(Caller::New { replaces: None });
        };
        let (id, address) = (last.id, &last.address);
        match self.registered_by.get(&id) {
            None => Err(ServerError::Invalid(format!(
                "{address} is store {id} of this cluster and {AWAITS_INIT}; if it was initialised \
                 and has lost its data, decommission store {id}"
            ))),
            Some(instance) if *instance == request.instance && *instance != PLANNED => {
                Ok(Caller::Known(last.clone()))
            }
            Some(_) if self.is_silent(id, now) => match mutant!("empty-is-the-old") {
                true => Ok(Caller::Known(last.clone())),
                false => {
                    self.check_replaceable(last, now)?;
                    Ok(Caller::New { replaces: Some(last.clone()) })
                }
            },
            Some(_) => Err(ServerError::Invalid(format!(
                "{address} is store {id} of this cluster, which was live a moment ago: a node that \
                 has lost its data can rejoin once its old store is down"
            ))),
        }
    }

    fn registered(
        &self,
        request: &RegisterRequest,
        now: Duration,
    ) -> Result<Registered, ServerError> {
        self.check_build(FeatureLevel(request.feature_level))?;
        let mut ids = self.ids.clone();
        let (id, state, replaces, is_new) = match self.caller(request, now)? {
            // A returning node keeps its state.
            Caller::Known(known) => (known.id, known.state, None, false),
            Caller::New { replaces } => {
                let id = StoreId(ids.reserve(IdKind::Store, 1)?);
                (id, StoreState::default(), replaces, true)
            }
        };
        let (address, http) = (request.address.clone(), request.http.clone());
        let info = StoreInfo { id, address, http, zone: request.zone.clone(), state };
        check_labels(&info, self.stores.get(&id))?;
        // The old store's ranges are re-replicated from the other stores, with new replica ids.
        let replaced = replaces.map(|it| StoreInfo { state: StoreState::Decommissioning, ..it });
        Ok(Registered { info, replaced, ids, is_new })
    }
}

impl PlacementDriver {
    /// Registers a new node as a store of this cluster, or records a known store's new address.
    ///
    /// # Errors
    /// [`ServerError::NotFound`] for a store id that was never allocated.
    pub async fn register(
        &self,
        request: RegisterRequest,
    ) -> Result<RegisterResponse, ServerError> {
        self.serve_register(request, false).await
    }

    /// Serves the `Register` RPC, as [`Self::register`]. A request that was already forwarded is not forwarded again.
    pub async fn serve_register(
        &self,
        request: RegisterRequest,
        was_forwarded: bool,
    ) -> Result<RegisterResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let driver = self.clone();
            let request = RegisterRequest { cluster_id: self.cluster().get(), ..request.clone() };
            Box::pin(async move {
                let mut client = driver.parts().peers.node_client(&address).await?;
                Ok(client.register(forwarded(driver.cluster(), request)).await?.into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move { driver.register_here(&request).await })
        };
        self.route(was_forwarded, local, remote).await
    }

    async fn register_here(
        &self,
        request: &RegisterRequest,
    ) -> Result<RegisterResponse, ServerError> {
        check_address(&request.address)?;
        let now = self.parts().runtime.now();
        // A single change, so that the second of two requests from a new node finds the row written for the first.
        let plan = |state: &LeaderState| {
            let registered = state.registered(request, now)?;
            let (info, replaced) = (&registered.info, registered.replaced.iter());
            let changed = [info].into_iter().chain(replaced);
            let changed = changed.filter(|it| state.stores.get(&it.id) != Some(*it));
            let mut changes: Vec<_> = changed.map(meta_storage::store).collect();
            if registered.is_new {
                changes.push(meta_storage::ids(&registered.ids));
                changes.push(meta_storage::registration(info.id, request.instance));
            }
            Ok((changes, registered))
        };
        let instance = request.instance;
        let keep = move |state: &mut LeaderState, registered: &Registered| {
            let Registered { info, replaced, ids, is_new } = registered;
            if *is_new {
                state.registered_by.insert(info.id, instance);
                state.registered_at.insert(info.id, now);
                state.schedule_at = now;
            }
            state.ids = ids.clone();
            for info in [info].into_iter().chain(replaced) {
                state.stores.insert(info.id, info.clone());
            }
        };
        let Registered { info, replaced, .. } = self.change(plan, keep).await?;
        let id = info.id;
        if let Some(old) = replaced {
            let (old_id, address) = (old.id, &old.address);
            tracing::warn!(store = %id, replaces = %old_id, address, "a node came back without its data");
            self.parts().addresses.set(old);
            self.leader_changed();
        }
        self.parts().addresses.set(info);
        let members = self.members().into_iter().map(StoreId::get).collect();
        let stores = self.with_state(|state| state.stores.values().map(Into::into).collect())?;
        Ok(RegisterResponse {
            cluster_id: self.cluster().get(),
            store_id: id.get(),
            stores,
            placement_members: members,
            policy: self.with_state(|state| state.policy_after(0))?,
        })
    }

    /// Asks a store of the bootstrap plan for its zone, which the plan lacks, if this store has one. Without an answer,
    /// the store's first heartbeat brings it.
    pub(super) async fn first_zone(&self, store: &PlannedStore) -> Option<String> {
        let parts = self.parts();
        let own = parts.addresses.get(parts.store).filter(|own| !own.zone.is_empty())?;
        let ask = async {
            if store.id == own.id {
                return Some(own.zone);
            }
            let mut client = parts.peers.node_client(&store.address).await.ok()?;
            let request = IdentifyRequest { cluster_id: self.cluster().get() };
            Some(client.identify(request).await.ok()?.into_inner().zone)
        };
        let zone = parts.runtime.timeout(FIRST_ZONE_TIMEOUT, ask).await.ok()?;
        zone.filter(|zone| zone.len() <= LABEL_BYTES_MAX)
    }

    /// Updates a store's addresses and zone. A store cannot change its own administrative state.
    pub(super) async fn update_store(&self, reported: StoreInfo) -> Result<(), ServerError> {
        check_address(&reported.address)?;
        self.with_state(|state| check_labels(&reported, state.stores.get(&reported.id)))??;
        self.parts().addresses.set(reported.clone());
        let row = |state: &LeaderState| {
            let missing = || ServerError::NotFound(format!("store {}", reported.id));
            let known = state.stores.get(&reported.id).ok_or_else(missing)?;
            let info = StoreInfo { state: known.state, ..reported.clone() };
            let is_changed = *known != info;
            Ok((is_changed.then(|| meta_storage::store(&info)).into_iter().collect(), info))
        };
        self.change(row, |state, info| drop(state.stores.insert(info.id, info.clone()))).await?;
        Ok(())
    }

    /// Records that a store of the bootstrap plan has been initialised. From now on, an empty node at its address is
    /// treated as having lost its data.
    pub(super) async fn mark_initialised(&self, store: StoreId) -> Result<(), ServerError> {
        let row = |state: &LeaderState| {
            let is_changed = !state.registered_by.contains_key(&store);
            Ok((
                is_changed
                    .then(|| meta_storage::registration(store, PLANNED))
                    .into_iter()
                    .collect(),
                (),
            ))
        };
        let keep = move |state: &mut LeaderState, (): &()| {
            _ = state.registered_by.entry(store).or_insert(PLANNED)
        };
        self.change(row, keep).await
    }
}
