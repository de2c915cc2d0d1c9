//! How many feeds and status requests a node serves at a time, and who gets a place.
//!
//! Applications share one pool of places. Backups have two more, and use the shared one only when those are full. So
//! applications never take the places that a backup needs.
//!
//! A request says itself that it belongs to a backup, so the user's rights decide which pools it may use. Every backup
//! needs `hold`, but so does an application with a cursor. One pool therefore needs `admin`, as a complete backup does.

use std::future::pending;
use std::sync::Arc;

use cribwork_auth::{Caller, Right, Slot, Tenant};
use cribwork_proto::keyspace::Scope;
use cribwork_rpc::ServerError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The places that any feed or status request may take.
const SHARED_PLACES: usize = 64;
/// The shared places of one restricted user, which leaves room for the others.
const SHARED_PLACES_PER_USER: u32 = 32;
/// Further places for status requests, which are brief. They let an operator inspect a node that is full of feeds.
const STATUS_PLACES: usize = 8;
/// Further places for the backups of users with `hold`.
const BACKUP_PLACES: usize = 8;
/// Further places for the backups of users with `admin`.
const ADMIN_BACKUP_PLACES: usize = 8;

const FULL: ServerError = ServerError::Busy { what: "the node's list of open feeds" };

/// The call that needs a place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Follow,
    Status,
}

/// For whom a request says that it works.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Application,
    Backup,
}

impl Purpose {
    /// Released backups do not set the field `backup`. Those of a whole cluster can be recognised by their scope.
    pub(crate) fn of(backup: bool, scope: Scope) -> Self {
        if backup || scope == Scope::All { Self::Backup } else { Self::Application }
    }
}

pub(crate) struct Places {
    shared: Arc<Semaphore>,
    status: Arc<Semaphore>,
    /// The pools of backups, each with the right that it needs. The one that fewer users may use comes first.
    backups: [(Right, Arc<Semaphore>); 2],
}

impl Places {
    pub(crate) fn new() -> Self {
        let pool = |places| Arc::new(Semaphore::new(places));
        Self {
            shared: pool(SHARED_PLACES),
            status: pool(STATUS_PLACES),
            backups: [
                (Right::Admin, pool(ADMIN_BACKUP_PLACES)),
                (Right::Hold, pool(BACKUP_PLACES)),
            ],
        }
    }

    /// Takes a place, or fails at once. `tenant` is `None` if no rights apply.
    pub(crate) fn take(
        &self,
        call: Call,
        purpose: Purpose,
        tenant: Option<&Tenant>,
    ) -> Result<Place, ServerError> {
        if purpose == Purpose::Backup
            && let Some(place) = self.take_for_backup(tenant)
        {
            return Ok(place);
        }
        let quota = match tenant {
            Some(tenant) => tenant.count_feed(SHARED_PLACES_PER_USER)?,
            None => None,
        };
        let mut permit = try_take(&self.shared);
        if permit.is_none() && call == Call::Status {
            permit = try_take(&self.status);
        }
        Ok(Place { _permit: permit.ok_or(FULL)?, _quota: quota, needs: None })
    }

    /// Such a place does not count against the user's share, which its applications may have used up.
    fn take_for_backup(&self, tenant: Option<&Tenant>) -> Option<Place> {
        self.backups.iter().filter(|(right, _)| has_right(tenant, *right)).find_map(
            |(right, pool)| {
                Some(Place { _permit: try_take(pool)?, _quota: None, needs: Some(*right) })
            },
        )
    }
}

/// Counts a request until it is dropped.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
    _quota: Option<Slot>,
    /// The right that its pool needs.
    needs: Option<Right>,
}

impl Place {
    /// Returns when `caller` has lost the right to this place. The error lets it reopen its feed in another pool.
    pub(crate) async fn until_forfeited(&self, caller: &Caller) -> ServerError {
        let Some(right) = self.needs else { return pending().await };
        let mut changes = caller.policy_changes();
        while has_right(caller.tenant().as_ref(), right) {
            // The caller keeps the sender alive, so the wait cannot fail.
            _ = changes.changed().await;
        }
        FULL
    }
}

fn try_take(pool: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    pool.clone().try_acquire_owned().ok()
}

/// The audit log does not record a missing right here, because the request goes on without it.
fn has_right(tenant: Option<&Tenant>, right: Right) -> bool {
    tenant.and_then(Tenant::restriction).is_none_or(|rights| rights.check_cluster(right).is_ok())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use cribwork_auth::audit::{AuditFailed, Auditor, Event, Identity};
    use cribwork_auth::{AuthMode, Authority};
    use cribwork_proto::cribwork::security::{Grant, Policy, Role, User};
    use cribwork_types::CodedError;
    use futures::FutureExt;

    use super::*;

    struct NoAudit;

    impl Auditor for NoAudit {
        fn record(&self, _: Event<'_>) -> Result<(), AuditFailed> {
            Ok(())
        }

        fn count_throttled(&self) {}
    }

    /// A policy whose only user has `right`.
    fn policy(right: Right) -> Arc<Policy> {
        let grants = vec![Grant { right: right.into(), ..Grant::default() }];
        Arc::new(Policy {
            auth: AuthMode::On.into(),
            users: vec![User {
                name: "user".into(),
                roles: vec!["role".into()],
                ..User::default()
            }],
            roles: vec![Role { name: "role".into(), grants }],
            ..Policy::default()
        })
    }

    fn user_with(right: Right) -> (Arc<Authority>, Caller) {
        let authority = Authority::new(Arc::new(NoAudit));
        authority.install(policy(right));
        let caller = authority.caller(Identity { user: "user".into(), ..Identity::default() });
        (authority, caller)
    }

    /// Takes places until one is refused. With a `right`, a new user who has only that one takes them.
    fn take_all(places: &Places, call: Call, purpose: Purpose, right: Option<Right>) -> Vec<Place> {
        let tenant = right.and_then(|right| user_with(right).1.tenant());
        std::iter::from_fn(|| places.take(call, purpose, tenant.as_ref()).ok()).collect()
    }

    #[test]
    fn applications_leave_places_for_backups_and_status_requests() {
        let places = Places::new();
        let feeds = take_all(&places, Call::Follow, Purpose::Application, None);
        let statuses = take_all(&places, Call::Status, Purpose::Application, None);
        let backups = take_all(&places, Call::Follow, Purpose::Backup, None);
        assert_eq!([feeds.len(), statuses.len(), backups.len()], [64, 8, 16]);
        drop(feeds);
        assert_eq!(take_all(&places, Call::Follow, Purpose::Backup, None).len(), 64);
    }

    #[test]
    fn rights_decide_which_places_a_backup_may_take() {
        let places = Places::new();
        let _feeds = take_all(&places, Call::Follow, Purpose::Application, None);
        let taken = [Right::Read, Right::Operate, Right::Hold, Right::Admin]
            .map(|right| take_all(&places, Call::Follow, Purpose::Backup, Some(right)));
        assert_eq!(taken.each_ref().map(Vec::len), [0, 0, 8, 8]);
    }

    #[test]
    fn a_user_whose_applications_have_used_up_its_share_can_back_up() {
        let places = Places::new();
        let tenant = user_with(Right::Hold).1.tenant();
        let take = |purpose| places.take(Call::Follow, purpose, tenant.as_ref()).ok();
        let feeds: Vec<_> = std::iter::from_fn(|| take(Purpose::Application)).collect();
        assert_eq!(feeds.len(), 32);
        assert!(take(Purpose::Backup).is_some());
    }

    #[test]
    fn a_place_is_forfeited_with_the_right_that_it_needs() {
        let (authority, caller) = user_with(Right::Admin);
        let place = Places::new().take(Call::Follow, Purpose::Backup, caller.tenant().as_ref());
        let place = place.unwrap();
        let mut forfeited = pin!(place.until_forfeited(&caller));
        authority.install(policy(Right::Admin));
        assert!(forfeited.as_mut().now_or_never().is_none());
        authority.install(policy(Right::Hold));
        assert!(forfeited.now_or_never().is_some_and(|error| error.is_retryable()));
    }
}
