//! A model of the `Namespaces` service, with small pages and a clock that advances with each revision.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_client::proto::namespaces::import_request::Step;
use cribwork_client::proto::namespaces::{self as wire, Change, Lease, Pair, Summary};
use parking_lot::Mutex;

use crate::cluster::namespaces::Namespaces;

const PAGE_ROWS: usize = 3;

#[derive(Default)]
pub(super) struct Fake(pub(super) Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    pub(super) now_ms: u64,
    pub(super) spaces: BTreeMap<String, Space>,
    /// Compacts each namespace before every read of a page.
    pub(super) compacts: bool,
    /// The number of loads that succeed before all fail.
    pub(super) loads_left: Option<u32>,
    /// Changes every loaded pair.
    pub(super) tamper: Option<fn(&mut Pair)>,
    pub(super) loaded_pairs: usize,
    pub(super) lease_reads: usize,
    /// The number of namespaces that the user may not read.
    pub(super) hidden: u64,
    /// The cluster has the record of an unfinished restore.
    pub(super) is_restoring: bool,
    pub(super) is_too_old_for_users: bool,
    /// The user may not write to this namespace.
    pub(super) read_only: &'static str,
}

#[derive(Default)]
pub(super) struct Space {
    pub(super) log: Vec<Change>,
    pub(super) accounts: wire::Accounts,
    pub(super) leases: BTreeMap<i64, i64>,
    pub(super) holds: BTreeMap<String, i64>,
    pub(super) importing: String,
    imported: String,
    /// 0 stands for revision 1.
    pub(super) newest: i64,
    floor: i64,
    opened: i64,
    clearing: bool,
}

fn refused(code: &str) -> ClientError {
    let (server_code, message, advice) = (code.to_owned(), code.to_owned(), String::new());
    ClientError::Refused { server_code, message, advice, retryable: false }
}

/// The rows of the page that `token` names, and the token of the next.
fn page<T: Clone>(rows: &[T], token: &[u8]) -> (Vec<T>, Bytes) {
    let start = token.try_into().map_or(0, usize::from_be_bytes);
    let end = rows.len().min(start + PAGE_ROWS);
    let next = if end < rows.len() { end.to_be_bytes().to_vec() } else { Vec::new() };
    (rows[start..end].to_vec(), next.into())
}

impl Space {
    pub(super) fn revision(&self) -> i64 {
        self.newest.max(1)
    }

    pub(super) fn pairs_at(&self, revision: i64) -> Vec<Pair> {
        let mut pairs = BTreeMap::new();
        for change in &self.log {
            let pair = change.pair.clone().unwrap();
            match change.deleted {
                _ if pair.mod_revision > revision => None,
                true => pairs.remove(&pair.key),
                false => pairs.insert(pair.key.clone(), pair),
            };
        }
        pairs.into_values().collect()
    }

    pub(super) fn compact(&mut self) {
        self.floor = self.holds.values().fold(self.revision(), |floor, held| floor.min(*held));
    }

    fn check(&self, revision: i64) -> Result<(), ClientError> {
        let is_kept = (self.floor.max(1)..=self.revision()).contains(&revision);
        if is_kept { Ok(()) } else { Err(refused("CW-NAMESPACE-REVISION")) }
    }

    fn summary(&self, name: &str) -> Summary {
        Summary {
            name: name.to_owned(),
            revision: self.revision(),
            importing: self.importing.clone(),
            imported: self.imported.clone(),
            keys: self.pairs_at(i64::MAX).len() as u64,
            leases: self.leases.len() as u64,
            opened: self.opened,
            accounts_version: self.accounts.version,
            own_users: self.accounts.own,
            auth_enabled: self.accounts.enabled,
            clearing: self.clearing,
            ..Summary::default()
        }
    }
}

impl State {
    pub(super) fn space(&mut self, name: &str) -> &mut Space {
        self.spaces.entry(name.to_owned()).or_default()
    }

    /// Makes one revision of puts, each with a value and a lease, and of deletions.
    pub(super) fn write(&mut self, name: &str, writes: &[(&str, Option<(&str, i64)>)]) {
        self.now_ms += 10;
        let (time_ms, space) = (self.now_ms, self.space(name));
        space.newest = space.revision() + 1;
        for (key, put) in writes {
            let key = Bytes::from((*key).to_owned());
            let old = space.pairs_at(i64::MAX).into_iter().find(|it| it.key == key);
            let mut pair = Pair { key, mod_revision: space.newest, ..Pair::default() };
            if let Some((value, lease)) = *put {
                pair.create_revision = old.as_ref().map_or(space.newest, |it| it.create_revision);
                pair.version = old.map_or(1, |it| it.version + 1);
                (pair.value, pair.lease) = (value.to_owned().into(), lease);
                pair.lease_ttl = space.leases.get(&lease).copied().unwrap_or(0);
            }
            space.log.push(Change { pair: Some(pair), deleted: put.is_none(), time_ms });
        }
    }

    fn read(&mut self, name: &str, revision: i64) -> Result<&Space, ClientError> {
        if self.compacts {
            self.write(name, &[("busy", Some(("", 0)))]);
            self.space(name).compact();
        }
        let space = &self.spaces[name];
        space.check(revision).map(|()| space)
    }

    fn load(&mut self, name: &str, load: wire::Load) -> Result<(), ClientError> {
        if let Some(left) = &mut self.loads_left {
            *left = left.checked_sub(1).ok_or_else(|| refused("interrupted"))?;
        }
        let bytes: usize = load.pairs.iter().map(|it| it.key.len() + it.value.len()).sum();
        let rows = load.pairs.len() + load.leases.len();
        assert!(rows == 1 || (rows <= 4096 && bytes <= 2 << 20), "{rows} rows, {bytes} bytes");
        self.loaded_pairs += load.pairs.len();
        let (tamper, space) = (self.tamper, self.space(name));
        for Lease { id, ttl } in load.leases {
            space.leases.entry(id).or_insert(ttl);
        }
        for mut pair in load.pairs {
            if pair.lease != 0 {
                space.leases.entry(pair.lease).or_insert(pair.lease_ttl);
            }
            if let Some(tamper) = tamper {
                tamper(&mut pair);
            }
            space.log.push(Change { pair: Some(pair), deleted: false, time_ms: 0 });
        }
        Ok(())
    }
}

#[async_trait]
impl Namespaces for Fake {
    async fn now_ms(&self) -> Result<u64, ClientError> {
        Ok(self.0.lock().now_ms)
    }

    async fn is_restoring(&self) -> Result<bool, ClientError> {
        Ok(self.0.lock().is_restoring)
    }

    async fn is_too_old_for_users(&self) -> bool {
        self.0.lock().is_too_old_for_users
    }

    async fn list_with_hidden(&self) -> Result<(Vec<Summary>, Option<u64>), ClientError> {
        let state = self.0.lock();
        let listed = state.spaces.iter().map(|(name, space)| space.summary(name)).collect();
        Ok((listed, Some(state.hidden)))
    }

    async fn hold(
        &self,
        namespace: &str,
        name: &str,
        revision: i64,
        ttl: Duration,
    ) -> Result<Summary, ClientError> {
        let mut state = self.0.lock();
        let space = state.space(namespace);
        if ttl.is_zero() {
            space.holds.remove(name);
        } else {
            let revision = if revision == 0 { space.revision() } else { revision };
            space.check(revision)?;
            space.holds.insert(name.to_owned(), revision);
        }
        Ok(space.summary(namespace))
    }

    async fn export(&self, it: wire::ExportRequest) -> Result<wire::ExportResponse, ClientError> {
        let all = self.0.lock().read(&it.namespace, it.revision)?.pairs_at(it.revision);
        let (pairs, next) = page(&all, &it.start);
        Ok(wire::ExportResponse { pairs, next })
    }

    async fn history(
        &self,
        it: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ClientError> {
        let mut all = self.0.lock().read(&it.namespace, it.after)?.log.clone();
        let wanted = it.after + 1..=it.until;
        all.retain(|change| wanted.contains(&change.pair.as_ref().unwrap().mod_revision));
        let (changes, next) = page(&all, &it.page);
        Ok(wire::HistoryResponse { changes, next })
    }

    async fn leases(&self, it: wire::LeasesRequest) -> Result<wire::LeasesResponse, ClientError> {
        let mut state = self.0.lock();
        state.lease_reads += 1;
        let all = state.space(&it.namespace).leases.iter();
        let leases = all.map(|(id, ttl)| Lease { id: *id, ttl: *ttl }).collect::<Vec<_>>();
        let (leases, next) = page(&leases, &it.page);
        Ok(wire::LeasesResponse { leases, next })
    }

    async fn users(&self, namespace: &str) -> Result<wire::UsersResponse, ClientError> {
        let accounts = Some(self.0.lock().space(namespace).accounts.clone());
        Ok(wire::UsersResponse { accounts, redacted: false })
    }

    async fn import(&self, it: wire::ImportRequest) -> Result<Summary, ClientError> {
        let mut state = self.0.lock();
        if state.read_only == it.namespace {
            return Err(refused("CW-AUTH-DENIED"));
        }
        let space = state.space(&it.namespace);
        match it.step.unwrap() {
            Step::Cancel(_) => *space = Space { newest: space.newest, ..Space::default() },
            Step::Clear(clear) if clear.check_only => {}
            Step::Clear(clear) => {
                assert_eq!(clear.opened, space.opened);
                let (newest, importing) = (space.revision() + 1, it.id);
                *space =
                    Space { newest, floor: newest, importing, clearing: true, ..Space::default() };
            }
            Step::Begin(_) if space.imported == it.id => {}
            Step::Begin(_) if space.importing.is_empty() && space.revision() == 1 => {
                space.importing = it.id;
            }
            _ if space.importing != it.id => return Err(refused("another import")),
            Step::Begin(_) => space.clearing = false,
            _ if space.clearing => return Err(refused("not emptied")),
            Step::Accounts(accounts) => space.accounts = accounts,
            Step::Load(load) => state.load(&it.namespace, load)?,
            Step::Finish(revision) => {
                let revision = revision.max(space.revision() + 1);
                (space.newest, space.floor, space.opened) = (revision, revision, revision);
                space.imported = std::mem::take(&mut space.importing);
            }
        }
        Ok(state.space(&it.namespace).summary(&it.namespace))
    }
}
