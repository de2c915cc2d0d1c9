//! Gives a transaction that keeps losing conflicts its turn: the leaders reserve what it has read and written, and
//! younger writers wait while it runs again (docs/decisions/0128).

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::{BatchGetRequest, Reservation};
use cribwork_types::limits::{KEYS_RESERVED, RESERVATION_LIFE_MAX};
use cribwork_types::{KeyRange, SpanSet, Timestamp};

use super::read_set::point;
use super::refresh::wire_span;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// A transaction reserves nothing until it has tried for this long. Short ones get through sooner by trying again.
const TRIED_MIN: Duration = Duration::from_millis(50);
/// A reservation lasts for twice the last run, and this much for the requests around the next one.
const LIFE_MARGIN: Duration = Duration::from_millis(50);
/// Writers that start within this time still pass, so that all leaders have the reservation before anyone waits for it.
/// Otherwise a writer could lock a key in one range and wait in another, while the next run waits for that lock.
const LEAD_MIN: Duration = Duration::from_millis(10);
/// A run that is this many times the lead begins only after those writers.
const LONG_RUN_LEADS: u32 = 10;
/// How long the leaders may take. The next run does without those that have not answered.
const REQUEST_TIME_MAX: Duration = Duration::from_millis(500);

/// A run that has lost a conflict.
pub(crate) struct LostRun {
    /// What it has read and written.
    pub(crate) spans: SpanSet,
    pub(crate) read_ts: Timestamp,
    /// When its commit began, on the runtime's clock.
    pub(crate) ended: Duration,
    /// The caller may not write all of `spans`.
    pub(crate) is_read_only: bool,
}

/// True if a leader has refused a transaction because of another's reservation.
pub(super) fn is_reserved(error: &ClientError) -> bool {
    matches!(error, ClientError::Aborted { why } if why.contains(KEYS_RESERVED))
}

fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    Duration::from_millis(later.physical_ms().saturating_sub(earlier.physical_ms()))
}

impl Core {
    /// Reserves the spans of `run`, which was not the first of its transaction. Returns false if that is too early, or of
    /// no use. Otherwise the next run should begin at once.
    pub(crate) async fn reserve(&self, run: &LostRun) -> bool {
        let mut call = self.reservation_call();
        let asked = self.runtime.now();
        let Ok(now_ts) = self.timestamp(&call).await else { return false };
        let now = self.runtime.now();
        let took = between(run.read_ts, now_ts).saturating_sub(now.saturating_sub(run.ended));
        if between(self.first_run_ts, now_ts) < TRIED_MIN || took > RESERVATION_LIFE_MAX {
            return false;
        }
        let lead = LEAD_MIN + 2 * now.saturating_sub(asked);
        let life = RESERVATION_LIFE_MAX.min(2 * (took + lead) + LIFE_MARGIN);
        let reservation = Reservation {
            since: Timestamp::new(now_ts.physical_ms() + lead.as_millis() as u64, 0).get(),
            life_ms: life.as_millis() as u32,
            is_read_only: run.is_read_only,
            ..Default::default()
        };
        if self.send_briefly(&mut call, &run.spans, reservation).await.is_err() {
            return false;
        }
        if took >= LONG_RUN_LEADS * lead {
            self.runtime.sleep(self.before_deadline(2 * lead)).await;
        }
        true
    }

    /// Waits until no reservation stops the transaction `start_ts` from writing `keys`. It must hold no lock.
    pub(super) async fn wait_for_reservations(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        keys: Vec<Bytes>,
    ) -> Result<(), ClientError> {
        let wait = Reservation { waiter_ts: start_ts.get(), ..Default::default() };
        let sent = self.send_reservation(call, keys.into_iter().map(point), wait).await;
        // A lost wait has written nothing.
        call.lost = false;
        sent.map_err(ClientError::known_not_committed)
    }

    /// Ends the transaction's reservations at the stores that lead `spans`, in the background. Others lapse.
    pub(crate) fn release(&self, spans: SpanSet) {
        let core = self.with_deadline(None);
        let work = async move {
            let mut call = core.reservation_call();
            drop(core.send_briefly(&mut call, &spans, Reservation::default()).await);
        };
        self.spawn_background(work);
    }

    fn reservation_call(&self) -> Call {
        Call::new(&*self.runtime, "reserve", Effect::Read, self.before_deadline(REQUEST_TIME_MAX))
    }

    async fn send_briefly(
        &self,
        call: &mut Call,
        spans: &SpanSet,
        reservation: Reservation,
    ) -> Result<(), ClientError> {
        // Under an own deadline, a store that is slow to answer is not taken for failed.
        let core = self.with_deadline(Some(self.runtime.now() + call.remaining(&*self.runtime)));
        core.send_reservation(call, spans.spans().iter().cloned(), reservation).await
    }

    async fn send_reservation(
        &self,
        call: &mut Call,
        spans: impl Iterator<Item = KeyRange>,
        reservation: Reservation,
    ) -> Result<(), ClientError> {
        let item = |KeyRange { start, end }| ReadSpan { start, end, from: 0 };
        let items = spans.map(item).collect();
        let request = |group: &[ReadSpan]| {
            let spans = group.iter().map(wire_span).collect();
            let reservation = Some(Box::new(Reservation { spans, ..reservation }));
            BatchGetRequest { reservation, ..Default::default() }
        };
        self.send_grouped(call, items, request).await.map(drop)
    }
}
