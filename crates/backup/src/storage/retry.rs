//! Repeats the operations of an object store, with exponential backoff.
//!
//! Each attempt is a whole operation, so it has a fresh signature and fresh credentials.

use std::time::Duration;

use cribwork_client::TokioRuntime;
use cribwork_types::{Runtime, mutant};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::fault::{Fault, Kind};

/// How long an operation is retried after its first failure, unless the user chooses otherwise.
pub(super) const RETRY_TIME: Duration = Duration::from_secs(300);
/// The time that applies instead if the configuration may be wrong, or the store is known to be down.
const BRIEF_RETRY_TIME: Duration = Duration::from_secs(5);
/// The limit of the first pause. It doubles with each failure, up to the maximum.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The timers of the calling task, with a clock that starts now. A location may be opened outside a task.
pub(super) fn runtime() -> TokioRuntime {
    TokioRuntime::new(Handle::current())
}

/// Why an operation has ended without a result.
pub(super) struct GaveUp {
    pub(super) text: String,
    /// An attempt may have taken effect.
    pub(super) may_have_applied: bool,
    /// The store is configured correctly, and a later operation may succeed.
    pub(super) is_outage: bool,
}

/// The retries of all operations of one storage.
pub(super) struct Retries {
    time: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// An operation has had a result, so the endpoint is right.
    has_worked: bool,
    /// An operation has used up its time, and none has had a result since. The cleanup after it must not wait again.
    is_down: bool,
    failures: u64,
    /// A clock that was started at the last warning.
    since_warning: Option<TokioRuntime>,
}

impl Retries {
    pub(super) fn new(time: Duration) -> Self {
        Self { time, state: Mutex::default() }
    }

    /// Calls `attempt` until it has a result, or there is no reason to go on.
    pub(super) async fn run<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        action: &str,
        name: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, GaveUp> {
        let (runtime, mut first_failure, mut attempts) = (runtime(), None, 0_u32);
        loop {
            attempts += 1;
            let fault = match attempt().await {
                Ok(result) => {
                    let mut state = self.state.lock();
                    (state.has_worked, state.is_down) = (true, false);
                    return Ok(result);
                }
                Err(fault) => fault,
            };
            if matches!(fault.kind, Kind::Refused | Kind::Other) {
                let was_repeated = attempts > 1 && !mutant!("upload-attempt-forgotten");
                let may_have_applied = was_repeated || fault.kind == Kind::Other;
                return Err(GaveUp { text: fault.text, may_have_applied, is_outage: false });
            }
            let now = runtime.now();
            let spent = now - *first_failure.get_or_insert(now);
            let (time, is_outage) = self.time_for(&fault);
            let left = time.saturating_sub(spent);
            if left.is_zero() {
                self.state.lock().is_down = true;
                let text = match attempts {
                    1 => fault.text,
                    _ => format!("{fault} ({attempts} attempts in {} s)", spent.as_secs()),
                };
                return Err(GaveUp { text, may_have_applied: true, is_outage });
            }
            self.warn(action, name, &fault, left);
            let limit = PAUSE.saturating_mul(2_u32.saturating_pow(attempts - 1)).min(PAUSE_MAX);
            let pause = limit.mul_f64(0.5 + (runtime.random_u64() % 1000) as f64 / 2000.0);
            runtime.sleep(pause.max(fault.retry_after.unwrap_or_default()).min(left)).await;
        }
    }

    /// How long to retry after `fault`, and whether it is a fault of the store rather than of the configuration.
    fn time_for(&self, fault: &Fault) -> (Duration, bool) {
        let state = self.state.lock();
        let is_outage = state.has_worked || fault.kind == Kind::Transient;
        let is_brief = state.is_down || !is_outage;
        (if is_brief { self.time.min(BRIEF_RETRY_TIME) } else { self.time }, is_outage)
    }

    fn warn(&self, action: &str, name: &str, fault: &Fault, left: Duration) {
        let mut state = self.state.lock();
        state.failures += 1;
        if state.since_warning.as_ref().is_some_and(|clock| clock.now() < WARNING_INTERVAL) {
            tracing::debug!("cannot {action} {name}: {fault}");
            return;
        }
        state.since_warning = Some(runtime());
        tracing::warn!(
            failed_requests = state.failures,
            "cannot {action} {name}: {fault}; retrying for up to {:.0} s",
            left.as_secs_f64()
        );
    }
}
