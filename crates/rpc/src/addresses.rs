//! The addresses of the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_placement::{BootstrapPlan, StoreState};
use cribwork_proto::cribwork::admin;
use cribwork_transport::AddressResolver;
use cribwork_types::{StoreId, mutant};
use parking_lot::{Mutex, RwLock};

/// A request extension that marks a call as received over TLS. URLs in its response then start with `https`.
#[derive(Clone, Copy, Debug)]
pub struct OverTls;

/// The addresses, zone and state of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreInfo {
    /// Its id.
    pub id: StoreId,
    /// gRPC address, `host:port`.
    pub address: String,
    /// HTTP address, `host:port`.
    pub http: String,
    /// Failure domain; empty for none.
    pub zone: String,
    /// Lifecycle state.
    pub state: StoreState,
}

impl StoreInfo {
    /// True if the store has been removed from the cluster.
    pub fn is_decommissioned(&self) -> bool {
        self.state == StoreState::Decommissioned
    }

    /// Parses a state's name. An unknown name, which a later build may send, counts as up.
    pub fn state_named(name: &str) -> StoreState {
        use StoreState::{Decommissioned, Decommissioning, Down, Draining, Up};
        let all = [Down, Draining, Decommissioning, Decommissioned];
        all.into_iter().find(|state| state.name() == name).unwrap_or(Up)
    }
}

impl From<&StoreInfo> for admin::StoreInfo {
    fn from(store: &StoreInfo) -> Self {
        Self {
            id: store.id.get(),
            address: store.address.clone(),
            http: store.http.clone(),
            state: store.state.name().to_owned(),
            zone: store.zone.clone(),
        }
    }
}

impl From<admin::StoreInfo> for StoreInfo {
    fn from(store: admin::StoreInfo) -> Self {
        Self {
            id: StoreId(store.id),
            state: StoreInfo::state_named(&store.state),
            address: store.address,
            http: store.http,
            zone: store.zone,
        }
    }
}

/// All stores of the cluster, as last received from the placement driver or from the stores themselves.
#[derive(Default)]
pub struct AddressBook {
    stores: RwLock<BTreeMap<StoreId, StoreInfo>>,
    /// The stores that have just answered at their address here, and whether the placement driver has the same one.
    confirmed: Mutex<BTreeMap<StoreId, bool>>,
    /// The highest id in any list of the placement driver; 0 before the first list.
    listed_up_to: AtomicU64,
}

impl AddressBook {
    /// Creates an empty address book.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the address book of a new cluster.
    pub fn from_plan(plan: &BootstrapPlan) -> Self {
        let book = Self::new();
        for store in &plan.stores {
            book.set(StoreInfo {
                id: store.id,
                address: store.address.clone(),
                http: store.http.clone(),
                ..StoreInfo::default()
            });
        }
        book
    }

    /// Inserts or updates a store. Returns true if anything changed.
    pub fn set(&self, store: StoreInfo) -> bool {
        let mut stores = self.stores.write();
        if stores.get(&store.id) == Some(&store) {
            return false;
        }
        stores.insert(store.id, store);
        true
    }

    /// As [`AddressBook::set`], for a row of the placement driver. A confirmed address stays: the driver learns of a
    /// move only through a quorum, which may need the new address.
    #[doc(hidden)]
    pub fn set_from_placement(&self, mut store: StoreInfo) -> bool {
        let mut confirmed = self.confirmed.lock();
        if let Some((agrees, known)) = confirmed.get_mut(&store.id).zip(self.get(store.id)) {
            *agrees = known.address == store.address;
            if !*agrees && !mutant!("confirmed-address-replaced") {
                store = StoreInfo { state: store.state, ..known };
            }
        }
        self.set(store)
    }

    /// Adopts the placement driver's list of all stores, on the node of store `own`. Returns true if anything changed.
    ///
    /// Store ids only grow, so a missing store below the highest listed id has been removed, and its tombstone dropped.
    /// A deposed leader's list may be old, so no list but the first brings a removed store back.
    #[doc(hidden)]
    pub fn adopt_list(&self, own: StoreId, listed: Vec<StoreInfo>) -> bool {
        let ids: BTreeSet<StoreId> = listed.iter().map(|store| store.id).collect();
        let Some(highest) = ids.last().copied() else { return false };
        let is_first = self.listed_up_to.load(Ordering::Acquire) == 0;
        let mut has_changed = false;
        for store in listed.into_iter().filter(|it| is_first || !self.is_removed(it.id)) {
            if store.is_decommissioned() {
                self.confirmed.lock().remove(&store.id);
            }
            // A node knows its own addresses best.
            if store.id != own || store.is_decommissioned() {
                has_changed |= self.set_from_placement(store);
            }
        }
        let stays = |id: &StoreId| *id == own || *id > highest || ids.contains(id);
        self.confirmed.lock().retain(|id, _| stays(id));
        let mut stores = self.stores.write();
        let before = stores.len();
        stores.retain(|id, _| stays(id));
        self.listed_up_to.fetch_max(highest.get(), Ordering::AcqRel);
        has_changed || stores.len() < before
    }

    /// True if `store` has been removed from the cluster, whether or not it still has a tombstone.
    #[doc(hidden)]
    pub fn is_removed(&self, store: StoreId) -> bool {
        match self.stores.read().get(&store) {
            Some(known) => known.is_decommissioned(),
            None => (1..self.listed_up_to.load(Ordering::Acquire)).contains(&store.get()),
        }
    }

    /// The stores that have not left the cluster, ordered by id.
    #[doc(hidden)]
    pub fn members(&self) -> Vec<StoreInfo> {
        self.stores.read().values().filter(|it| !it.is_decommissioned()).cloned().collect()
    }

    /// Records the addresses and zone that a store has just reported itself. Returns true if anything changed.
    #[doc(hidden)]
    pub fn confirm(&self, store: StoreInfo) -> bool {
        if self.is_removed(store.id) {
            return false;
        }
        let mut confirmed = self.confirmed.lock();
        let agrees = confirmed.entry(store.id).or_default();
        let state = self.get(store.id).map(|known| known.state).unwrap_or_default();
        let has_changed = self.set(StoreInfo { state, ..store });
        *agrees &= !has_changed;
        has_changed
    }

    /// Ends the confirmation of all stores but these, so that the placement driver's addresses apply again.
    #[doc(hidden)]
    pub fn keep_confirmed(&self, stores: &[StoreId]) {
        self.confirmed.lock().retain(|store, _| stores.contains(store));
    }

    /// True if the placement driver has every confirmed address.
    #[doc(hidden)]
    pub fn placement_agrees(&self) -> bool {
        self.confirmed.lock().values().all(|agrees| *agrees)
    }

    /// The entry for `store`.
    pub fn get(&self, store: StoreId) -> Option<StoreInfo> {
        self.stores.read().get(&store).cloned()
    }

    /// All stores, ordered by id.
    pub fn all(&self) -> Vec<StoreInfo> {
        self.stores.read().values().cloned().collect()
    }
}

impl AddressResolver for AddressBook {
    fn address(&self, store: StoreId) -> Option<String> {
        self.stores.read().get(&store).map(|store| store.address.clone())
    }

    fn is_removed(&self, store: StoreId) -> bool {
        AddressBook::is_removed(self, store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_reports_whether_the_entry_changed() {
        let book = AddressBook::new();
        let mut store = StoreInfo { id: StoreId(2), address: "b:1".into(), ..StoreInfo::default() };
        assert!(book.set(store.clone()));
        assert!(!book.set(store.clone()));
        store.address = "c:1".into();
        assert!(book.set(store));
        assert_eq!(book.address(StoreId(2)).as_deref(), Some("c:1"));
        assert_eq!(book.address(StoreId(3)), None);
    }

    #[test]
    fn a_confirmed_address_prevails_while_its_store_answers_there() {
        let (book, id) = (AddressBook::new(), StoreId(2));
        let at = |address: &str, state| StoreInfo {
            id,
            address: address.into(),
            state,
            ..Default::default()
        };
        assert!(book.confirm(at("new:1", StoreState::Up)));
        book.set_from_placement(at("old:1", StoreState::Draining));
        let draining = at("new:1", StoreState::Draining);
        assert_eq!(book.get(id), Some(draining.clone()), "the node dials an old address again");
        assert!(!book.placement_agrees());
        assert!(!book.set_from_placement(draining) && !book.confirm(at("new:1", StoreState::Up)));
        assert!(book.placement_agrees());
        book.keep_confirmed(&[]);
        book.set_from_placement(at("third:1", StoreState::Up));
        assert_eq!(book.address(id).as_deref(), Some("third:1"));
    }

    #[test]
    fn a_store_is_removed_by_its_tombstone_or_by_a_gap_in_the_list() {
        let book = AddressBook::new();
        let own = StoreId(1);
        let up = |id| StoreInfo { id: StoreId(id), ..StoreInfo::default() };
        let tombstone = |id| StoreInfo { state: StoreState::Decommissioned, ..up(id) };
        let removed = || (1..=7).filter(|id| book.is_removed(StoreId(*id))).collect::<Vec<u64>>();
        book.set(up(1));
        book.confirm(up(6));
        assert_eq!(removed(), [0; 0], "the node has not heard of stores 2 to 5 yet");
        book.adopt_list(own, (1..=4).map(up).collect());
        assert!(book.adopt_list(own, vec![up(1), tombstone(3), up(4)]));
        assert_eq!(removed(), [2, 3]);
        assert_eq!(book.all(), [up(1), tombstone(3), up(4), up(6)]);
        assert_eq!(book.members(), [up(1), up(4), up(6)]);

        assert!(!book.adopt_list(own, (1..=4).map(up).collect()), "an old list has no effect");
        assert!(!book.confirm(up(2)) && !book.confirm(up(3)));
        book.adopt_list(own, vec![tombstone(1), up(4)]);
        assert_eq!(removed(), [1, 2, 3]);
    }

    #[test]
    fn states_round_trip() {
        for state in [StoreState::Up, StoreState::Down, StoreState::Decommissioned] {
            let info = StoreInfo { state, ..StoreInfo::default() };
            assert_eq!(StoreInfo::from(admin::StoreInfo::from(&info)), info);
        }
    }
}
