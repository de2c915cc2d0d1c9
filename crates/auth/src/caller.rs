//! Callers, and the checks of their calls against the node's current table.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use cribwork_proto::cribwork::security::{AuthMode, Policy, Space};
use cribwork_proto::keyspace::Scope;
use tokio::sync::watch;

use crate::audit::{AuditFailed, Auditor, Event, Identity, Outcome};
use crate::quota::{OverQuota, Slot, Work};
use crate::rights::{Need, Rights};
use crate::table::{Account, Table};

/// The header in which a node names the user whose call it passes on, in hexadecimal. It counts only from nodes.
pub const ON_BEHALF_HEADER: &str = "cribwork-user";

/// A call was refused for lack of a right.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: user {user:?} {need}", Self::CODE)]
pub struct Denied {
    user: String,
    need: Need,
}

impl Denied {
    /// The stable code of this error.
    pub const CODE: &str = "CW-AUTH-DENIED";

    /// What to do about it.
    pub fn hint(&self) -> &'static str {
        match self.need {
            Need::User => {
                "pass --certs-dir and --user; an administrator adds a user with `cribwork user create NAME`"
            }
            Need::Node => "only nodes make this call",
            _ => {
                "`cribwork whoami` lists your rights; an administrator adds one with `cribwork role grant`"
            }
        }
    }
}

/// Holds a node's table of users.
pub struct Authority {
    table: ArcSwap<Table>,
    /// Signals each new table.
    installed: watch::Sender<()>,
    auditor: Arc<dyn Auditor>,
}

impl Authority {
    /// An authority that checks nothing until a policy is installed.
    pub fn new(auditor: Arc<dyn Auditor>) -> Arc<Self> {
        Arc::new(Self { table: ArcSwap::default(), installed: watch::Sender::new(()), auditor })
    }

    /// Enforces `policy` from now on. Calls must not overlap.
    pub fn install(&self, policy: Arc<Policy>) {
        self.table.store(Arc::new(Table::new(policy, &self.table.load())));
        self.installed.send_replace(());
    }

    /// The current table.
    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// A caller with this identity.
    pub fn caller(self: &Arc<Self>, identity: Identity) -> Caller {
        Caller(Arc::new(Client { identity, authority: self.clone(), slot: OnceLock::new() }))
    }

    /// The caller that a node at `address` has named in [`ON_BEHALF_HEADER`]. A malformed name matches no user.
    pub fn on_behalf(self: &Arc<Self>, header: &[u8], address: String) -> Caller {
        let user = hex::decode(header).ok().and_then(|name| String::from_utf8(name).ok());
        self.caller(Identity { user: user.unwrap_or_default(), serial: String::new(), address })
    }
}

struct Client {
    identity: Identity,
    authority: Arc<Authority>,
    slot: OnceLock<Slot>,
}

/// The client of one connection, as a request extension. A request without one comes from a node or from the node's own
/// process, and is not checked. Cheap to clone.
#[derive(Clone)]
pub struct Caller(Arc<Client>);

impl Caller {
    /// Who it is.
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// The same connection under another name, for the audit log.
    #[doc(hidden)]
    #[must_use]
    pub fn named(&self, user: String) -> Self {
        self.0.authority.caller(Identity { user, ..self.0.identity.clone() })
    }

    /// The value of [`ON_BEHALF_HEADER`] that names it.
    pub fn header(&self) -> String {
        hex::encode(&self.0.identity.user)
    }

    /// Its rights at this moment; `None` while `auth` is off.
    pub fn tenant(&self) -> Option<Tenant> {
        let table = self.0.authority.table.load();
        (table.mode() != AuthMode::Off).then(|| Tenant {
            caller: self.clone(),
            account: table.account(&self.0.identity.user).cloned(),
            is_enforced: table.mode() == AuthMode::On,
            scope: Scope::V1,
        })
    }

    /// As [`Tenant::check`], with the rights at this moment.
    pub fn check(
        &self,
        call: &str,
        needs: impl FnOnce(&Rights) -> Result<(), Need>,
    ) -> Result<(), Denied> {
        self.tenant().map_or(Ok(()), |tenant| tenant.check(call, needs))
    }

    /// Signals each later change of the policy. For calls whose checks are too many to repeat at every wait.
    #[doc(hidden)]
    pub fn policy_changes(&self) -> watch::Receiver<()> {
        self.0.authority.installed.subscribe()
    }

    /// Repeats a check after every change of the policy, and returns when it fails. For calls that stay open.
    pub async fn until_denied(
        &self,
        call: &str,
        needs: impl Fn(&Rights) -> Result<(), Need>,
    ) -> Denied {
        let mut installed = self.0.authority.installed.subscribe();
        loop {
            if let Err(denied) = self.check(call, &needs) {
                return denied;
            }
            // This caller keeps the sender alive, so the wait cannot fail.
            _ = installed.changed().await;
        }
    }

    /// Records one of its calls in the audit log.
    ///
    /// # Errors
    /// [`AuditFailed`].
    pub fn audit(&self, call: &str, target: &str, outcome: Outcome) -> Result<(), AuditFailed> {
        self.0.authority.auditor.record(Event { identity: &self.0.identity, call, target, outcome })
    }
}

/// A caller with its rights under one version of the policy. Cheap to clone.
#[derive(Clone)]
pub struct Tenant {
    caller: Caller,
    /// `None` if there is no such user.
    account: Option<Arc<Account>>,
    /// False on trial.
    is_enforced: bool,
    scope: Scope,
}

impl Tenant {
    /// Makes the checks use the rights [in `scope`](Rights::in_scope).
    #[doc(hidden)]
    pub fn set_scope(&mut self, scope: Scope) {
        self.scope = scope;
    }

    /// The caller.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// False on trial.
    pub fn is_enforced(&self) -> bool {
        self.is_enforced
    }

    /// True if all its calls are refused, because there is no such user.
    pub fn is_locked_out(&self) -> bool {
        self.is_enforced && self.account.is_none()
    }

    /// Checks that the user exists and has the rights that `call` needs. A failure is audited, and on trial the call
    /// passes nevertheless.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn check(
        &self,
        call: &str,
        needs: impl FnOnce(&Rights) -> Result<(), Need>,
    ) -> Result<(), Denied> {
        let checked = match &self.account {
            None => Err(Need::User),
            Some(account) if account.has_all_rights() => Ok(()),
            Some(account) => needs(account.rights().in_scope(self.scope)),
        };
        checked.or_else(|need| self.refuse(call, need))
    }

    #[cold]
    fn refuse(&self, call: &str, need: Need) -> Result<(), Denied> {
        let need = match need {
            Need::Keys(access, _) if self.scope != Scope::V1 => Need::Keys(access, Space::Keyspace),
            need => need,
        };
        let outcome = if self.is_enforced { Outcome::Refused } else { Outcome::WouldRefuse };
        // The decision stands even if it cannot be recorded.
        _ = self.caller.audit(call, &need.to_string(), outcome);
        match self.is_enforced {
            true => Err(Denied { user: self.caller.identity().user.clone(), need }),
            false => Ok(()),
        }
    }

    /// The rights that limit what a call may see and decide after it has passed [`Self::check`]. `None` on trial, and
    /// for `root`.
    pub fn restriction(&self) -> Option<&Rights> {
        self.limited().map(|account| account.rights().in_scope(self.scope))
    }

    fn limited(&self) -> Option<&Account> {
        self.account.as_deref().filter(|account| self.is_enforced && !account.has_all_rights())
    }

    fn over(&self, limit: u64, unit: &'static str, retry_after: Duration) -> OverQuota {
        self.caller.0.authority.auditor.count_throttled();
        OverQuota { user: self.caller.identity().user.clone(), limit, unit, retry_after }
    }

    /// Checks that the user's rate allows another request. `now` is a monotonic time.
    ///
    /// # Errors
    /// [`OverQuota`].
    pub fn check_rate(&self, work: Work, now: Duration) -> Result<(), OverQuota> {
        let Some(account) = self.limited() else { return Ok(()) };
        match account.rate.delay(work, now) {
            Duration::ZERO => Ok(()),
            delay => Err(self.over(account.user.rate_max, "requests per second", delay)),
        }
    }

    /// Charges the work of this many requests against the user's rate.
    pub fn charge(&self, work: Work, now: Duration, requests: f64) {
        if let Some(account) = self.limited().filter(|account| account.user.rate_max > 0) {
            let cost = Duration::try_from_secs_f64(requests / account.user.rate_max as f64);
            account.rate.charge(work, now, cost.unwrap_or_default());
        }
    }

    /// Counts an open feed until the slot is dropped. A restricted user may have `max` on this node.
    ///
    /// # Errors
    /// [`OverQuota`].
    pub fn count_feed(&self, max: u32) -> Result<Option<Slot>, OverQuota> {
        let over = || self.over(max.into(), "open feeds", Duration::ZERO);
        self.limited().map(|account| Slot::take(&account.feeds, max).ok_or_else(over)).transpose()
    }

    /// Counts the caller's connection against the user's quota, unless it is counted already.
    ///
    /// # Errors
    /// [`OverQuota`].
    pub fn count_connection(&self) -> Result<(), OverQuota> {
        let slot = &self.caller.0.slot;
        let Some(account) = self.limited().filter(|_| slot.get().is_none()) else { return Ok(()) };
        let max = account.user.connections_max;
        let taken = Slot::take(&account.connections, max);
        let taken = taken.ok_or_else(|| self.over(max.into(), "connections", Duration::ZERO))?;
        slot.get_or_init(|| taken);
        Ok(())
    }
}
