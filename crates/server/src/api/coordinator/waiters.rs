//! Limits the `Wait` calls that a node holds open.

use std::collections::BTreeMap;

use cribwork_rpc::ServerError;
use cribwork_rpc::admission::SenderName;
use parking_lot::Mutex;
use tonic::Code;

/// Most waiting calls of a node, and of one user there.
const WAITERS_MAX: usize = 65_536;
const USER_WAITERS_MAX: usize = 16_384;
/// A call counts as one more for each so many bytes that its keys and spans take in memory. So one user's calls take
/// about a quarter of what a store keeps for waiters.
const WAITER_BYTES: usize = 2 << 10;

/// The waiting calls by user. Without logins, they all count under `None`.
#[derive(Default)]
pub(super) struct Waiters(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    all: usize,
    by_user: BTreeMap<Option<SenderName>, usize>,
}

/// Counts one call until it is dropped.
pub(super) struct Place<'w> {
    waiters: &'w Waiters,
    user: Option<SenderName>,
    weight: usize,
}

impl Waiters {
    /// Counts a call that needs so many `bytes`, unless there are too many.
    pub(super) fn enter(
        &self,
        user: Option<SenderName>,
        bytes: usize,
    ) -> Result<Place<'_>, ServerError> {
        let weight = 1 + bytes / WAITER_BYTES;
        let mut counts = self.0.lock();
        let own = counts.by_user.get(&user).copied().unwrap_or(0) + weight;
        let message = if counts.all + weight > WAITERS_MAX {
            format!("{WAITERS_MAX} transactions wait at this node already")
        } else if user.is_some() && own > USER_WAITERS_MAX {
            format!("{USER_WAITERS_MAX} transactions of this user wait at this node already")
        } else {
            counts.all += weight;
            counts.by_user.insert(user.clone(), own);
            return Ok(Place { waiters: self, user, weight });
        };
        Err(ServerError::Remote {
            grpc: Code::ResourceExhausted,
            code: "CW-WAIT-LIMIT".to_owned(),
            message,
            hint: "spread the waiters over more nodes, or let one wait for many keys".to_owned(),
        })
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut counts = self.waiters.0.lock();
        counts.all -= self.weight;
        let own = counts.by_user.remove(&self.user).unwrap_or(0) - self.weight;
        if own > 0 {
            counts.by_user.insert(self.user.take(), own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_refuses_waiters_beyond_its_limit_until_one_ends() {
        let waiters = Waiters::default();
        let large = waiters.enter(None, (WAITERS_MAX - 2) * WAITER_BYTES).unwrap();
        let _last = waiters.enter(None, 0).unwrap();
        let refusal = waiters.enter(None, 0).err().unwrap();
        assert!(matches!(refusal, ServerError::Remote { code, .. } if code == "CW-WAIT-LIMIT"));
        drop(large);
        assert!(waiters.enter(None, 0).is_ok());
    }
}
