//! [`AccountCache`]: a node's copy of one namespace's users, and the tokens whose life it has extended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_auth::accounts::AccountTable;
use cribwork_proto::cribwork::namespaces::Accounts;
use parking_lot::{Mutex, RwLock};

/// A token outlasts its expiry while it is used this often, as in etcd. Some clients never log in again.
const TOKEN_IDLE_MS_MAX: u64 = 10 * 60 * 1000;
/// Maximum number of such tokens. Further ones expire.
const EXTENDED_MAX: usize = 64 * 1024;

#[derive(Default)]
pub(crate) struct AccountCache {
    table: RwLock<Arc<AccountTable>>,
    /// The highest version that the node has heard of.
    newest: AtomicU64,
    /// Held while the node changes the accounts, so that its changes do not make each other start over.
    pub(crate) editing: tokio::sync::Mutex<()>,
    extended: Mutex<Extended>,
}

#[derive(Default)]
struct Extended {
    /// When each token ends, by its first expiry and its user. Times are in Unix milliseconds.
    ends_ms: BTreeMap<(u64, String), u64>,
    /// When the ended ones are removed next.
    sweep_ms: u64,
}

impl AccountCache {
    pub(crate) fn table(&self) -> Arc<AccountTable> {
        self.table.read().clone()
    }

    pub(crate) fn version(&self) -> u64 {
        self.table.read().accounts().version
    }

    /// Replaces the copy, unless it is as new.
    pub(crate) fn install(&self, accounts: Accounts) {
        let mut table = self.table.write();
        if accounts.version > table.accounts().version {
            *table = Arc::new(AccountTable::new(accounts));
        }
    }

    /// Records that `version` exists. It must be called before the hub gets any change that was written under it.
    pub(crate) fn observe(&self, version: u64) {
        self.newest.fetch_max(version, Ordering::SeqCst);
    }

    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::SeqCst)
    }

    /// Records a use of a genuine token. Returns false if it has ended.
    pub(crate) fn use_token(&self, user: &str, expiry_ms: u64, now_ms: u64) -> bool {
        let next_ms = now_ms + TOKEN_IDLE_MS_MAX;
        if next_ms <= expiry_ms {
            return true;
        }
        let Extended { ends_ms, sweep_ms } = &mut *self.extended.lock();
        if now_ms >= *sweep_ms {
            ends_ms.retain(|_, end_ms| now_ms < *end_ms);
            *sweep_ms = next_ms;
        }
        let token = (expiry_ms, user.to_owned());
        let end_ms = ends_ms.get(&token).copied();
        let is_valid = now_ms < end_ms.unwrap_or(expiry_ms);
        if is_valid && (end_ms.is_some() || ends_ms.len() < EXTENDED_MAX) {
            ends_ms.insert(token, next_ms);
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_outlasts_its_expiry_only_while_it_is_used() {
        let cache = AccountCache::default();
        let at = |user, minute: u64| cache.use_token(user, 60 * 60_000, minute * 60_000);
        assert!(at("idle", 1) && at("busy", 55));
        assert!(!at("idle", 60));
        assert!(at("busy", 64) && at("busy", 73));
        assert!(!at("busy", 83) && !at("busy", 84));
        assert!(cache.extended.lock().ends_ms.is_empty());
    }
}
