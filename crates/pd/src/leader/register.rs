//! Store registration: nodes that join, change their address, or return without their data.

use cribwork_placement::{IdAllocator, IdKind, StoreState};
use cribwork_proto::cribwork::admin::{RegisterRequest, RegisterResponse};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{FeatureLevel, StoreId};

use super::Place;
use super::forward::forwarded;
use super::lead::Lead;
use super::rows;
use super::schedule::DOWN_AFTER;
use cribwork_rpc::{ServerError, StoreInfo};

/// Stands in for the registering process of a store from the bootstrap plan, once that store has sent a heartbeat.
const PLANNED: u64 = 0;

/// Part of the error for a store of the bootstrap plan that tries to register as a new store. Joining nodes match on
/// it, including those of released builds, so it must not change.
pub const AWAITS_INIT: &str = "waits for its part of `init`";
/// Maximum length of a zone or HTTP address, in bytes. Every heartbeat response repeats those of all stores.
const LABEL_BYTES_MAX: usize = 300;

/// Rejects a zone or HTTP address that is too long, unless the store already has it.
fn check_labels(said: &StoreInfo, known: Option<&StoreInfo>) -> Result<(), ServerError> {
    let labels = [
        ("zone", &said.zone, known.map(|it| &it.zone)),
        ("HTTP address", &said.http, known.map(|it| &it.http)),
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

impl Lead {
    /// True if a store has been silent long enough to count as down. False on a leader that only just took over.
    fn is_silent(&self, store: StoreId, now: std::time::Duration) -> bool {
        let heard = self.heard.get(&store).map(|heard| heard.at).unwrap_or_default();
        let arrived = self.arrived.get(&store).copied().unwrap_or_default();
        now.saturating_sub(heard.max(arrived).max(self.since)) >= DOWN_AFTER
    }

    fn caller(
        &self,
        request: &RegisterRequest,
        now: std::time::Duration,
    ) -> Result<Caller, ServerError> {
        if request.store_id != 0 {
            let known = self.stores.get(&StoreId(request.store_id)).cloned();
            let missing = || ServerError::NotFound(format!("store {}", request.store_id));
            return known.map(Caller::Known).ok_or_else(missing);
        }
        let stays = |it: &&StoreInfo| {
            it.address == request.address && it.state != StoreState::Decommissioned
        };
        // Of several stores with the same address, only the newest can still be there.
        let Some(last) = self.stores.values().rev().find(stays) else {
            return Ok(Caller::New { replaces: None });
        };
        let (id, address) = (last.id, &last.address);
        match self.newcomers.get(&id) {
            None => Err(ServerError::Invalid(format!(
                "{address} is store {id} of this cluster and {AWAITS_INIT}; if it was initialised \
                 and has lost its data, decommission store {id}"
            ))),
            Some(instance) if *instance == request.instance && *instance != PLANNED => {
                Ok(Caller::Known(last.clone()))
            }
            Some(_) if self.is_silent(id, now) => match has(Bug::EmptyIsTheOld) {
                true => Ok(Caller::Known(last.clone())),
                false => Ok(Caller::New { replaces: Some(last.clone()) }),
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
        now: std::time::Duration,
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

impl Place {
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
        passed_on: bool,
    ) -> Result<RegisterResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let place = self.clone();
            let ask = RegisterRequest { cluster_id: self.cluster().get(), ..request.clone() };
            Box::pin(async move {
                let mut client = place.parts().peers.node_client(&address).await?;
                Ok(client.register(forwarded(ask)).await?.into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (place, request) = (self.clone(), request.clone());
            Box::pin(async move { place.register_here(&request).await })
        };
        self.route(passed_on, local, remote).await
    }

    async fn register_here(
        &self,
        request: &RegisterRequest,
    ) -> Result<RegisterResponse, ServerError> {
        check_address(&request.address)?;
        let now = self.parts().runtime.now();
        // A single change, so that the second of two requests from a new node finds the row written for the first.
        let plan = |lead: &Lead| {
            let registered = lead.registered(request, now)?;
            let (info, replaced) = (&registered.info, registered.replaced.iter());
            let changed = [info].into_iter().chain(replaced);
            let changed = changed.filter(|it| lead.stores.get(&it.id) != Some(*it));
            let mut news: Vec<_> = changed.map(rows::store).collect();
            if registered.is_new {
                news.push(rows::ids(&registered.ids));
                news.push(rows::newcomer(info.id, request.instance));
            }
            Ok((news, registered))
        };
        let keep = |lead: &mut Lead, registered: &Registered| {
            let Registered { info, replaced, ids, is_new } = registered;
            if *is_new {
                lead.newcomers.insert(info.id, request.instance);
                lead.arrived.insert(info.id, now);
                lead.schedule_at = now;
            }
            lead.ids = ids.clone();
            for info in [info].into_iter().chain(replaced) {
                lead.stores.insert(info.id, info.clone());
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
        let stores = self.with_lead(|lead| lead.stores.values().map(Into::into).collect())?;
        Ok(RegisterResponse {
            cluster_id: self.cluster().get(),
            store_id: id.get(),
            stores,
            placement_members: members,
        })
    }

    /// Updates a store's addresses and zone. A store cannot change its own administrative state.
    pub(super) async fn note_store(&self, said: StoreInfo) -> Result<(), ServerError> {
        check_address(&said.address)?;
        self.with_lead(|lead| check_labels(&said, lead.stores.get(&said.id)))??;
        self.parts().addresses.set(said.clone());
        let row = |lead: &Lead| {
            let known = lead.stores.get(&said.id);
            let state = known.map(|known| known.state).unwrap_or_default();
            let info = StoreInfo { state, ..said.clone() };
            let news = known != Some(&info);
            Ok((news.then(|| rows::store(&info)).into_iter().collect(), info))
        };
        self.change(row, |lead, info| drop(lead.stores.insert(info.id, info.clone()))).await?;
        Ok(())
    }

    /// Records that a store of the bootstrap plan has been initialised. From now on, an empty node at its address is
    /// treated as having lost its data.
    pub(super) async fn note_arrival(&self, store: StoreId) -> Result<(), ServerError> {
        let row = |lead: &Lead| {
            let news = !lead.newcomers.contains_key(&store);
            Ok((news.then(|| rows::newcomer(store, PLANNED)).into_iter().collect(), ()))
        };
        let keep = |lead: &mut Lead, (): &()| _ = lead.newcomers.entry(store).or_insert(PLANNED);
        self.change(row, keep).await
    }
}
