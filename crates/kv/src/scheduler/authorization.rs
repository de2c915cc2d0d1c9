//! Checks a command against its user's rights and rate before it runs, and masks its outcome afterwards.

use std::time::Duration;

use cribwork_auth::audit::Outcome;
use cribwork_auth::{Tenant, Work};
use cribwork_multiraft::REQUEST_BYTES;

use crate::request::call::Call;
use crate::request::failure::{self, Failure};
use crate::request::kind::Kind;
use crate::request::masking::mask;
use crate::request::response::KvResponse;
use crate::scheduler::Scheduler;

/// The longest backoff that a throttled client is asked for, so that it notices a raised quota.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

pub(super) fn work_of(kind: Kind) -> Work {
    match kind {
        Kind::Commit
        | Kind::BatchRollback
        | Kind::PessimisticRollback
        | Kind::Cleanup
        | Kind::CheckTxnStatus
        | Kind::CheckSecondaryLocks
        | Kind::ResolveLock
        | Kind::TxnHeartBeat => Work::Ending,
        _ => Work::Ordinary,
    }
}

/// Bytes as requests, in the unit of `split_load`.
pub(crate) fn requests(bytes: usize) -> f64 {
    bytes as f64 / REQUEST_BYTES as f64
}

impl Scheduler {
    /// Checks that `tenant` may run `command` now. `now` is the runtime's clock.
    pub(crate) fn authorize<C: Call>(
        &self,
        command: &C,
        tenant: &Tenant,
        now: Duration,
    ) -> Result<(), Failure> {
        tenant.check(C::KIND.name(), |rights| command.needs(rights, self.clock.now_ms()))?;
        tenant.check_rate(work_of(C::KIND), now).map_err(|over| {
            let backoff = over.retry_after.min(BACKOFF_MAX);
            failure::busy(over.to_string(), backoff.as_millis() as u64 + 1)
        })?;
        let Some(target) = command.audited() else { return Ok(()) };
        let audit = |outcome| tenant.caller().audit(C::KIND.name(), &target, outcome);
        match C::KIND {
            Kind::SplitRegion => {
                audit(Outcome::Started).map_err(|it| Failure::Refused(it.to_string()))
            }
            // A range delete runs even if it cannot be recorded, because it may be what frees a full disk.
            _ => audit(Outcome::Deleting).or(Ok(())),
        }
    }
}

/// Charges a command that starts against its user's rate.
pub(crate) fn charge<C: Call>(command: &C, tenant: &Tenant, now: Duration) {
    tenant.charge(work_of(C::KIND), now, 1.0 + requests(command.weight()));
}

/// Masks a command's outcome for `tenant`, and charges the response.
pub(crate) fn conclude<A: KvResponse>(
    outcome: &mut Result<A, Failure>,
    tenant: &Tenant,
    now: Duration,
) {
    let Some(rights) = tenant.restriction() else { return };
    mask(rights, outcome);
    if let Ok(response) = outcome {
        tenant.charge(Work::Ordinary, now, requests(response.weight()));
    }
}
