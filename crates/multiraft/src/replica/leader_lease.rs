//! The leader lease of one replica: whether a quorum backs it, its renewal, and CheckQuorum.
//!
//! A leader holds the lease if a quorum has acknowledged a recent message, or has fortified it and still supports its
//! store ([`crate::lease`]).

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::RuntimeExt;

use crate::replica::Replica;
use crate::replica::state::activity::Event;

/// How long a leader without a lease tries to reach a quorum before it steps down.
const CHECK_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn renew_lease(replica: &Arc<Replica>) {
    let options = &replica.context().options;
    if replica.leadership.serving_term() == 0 || !replica.within(Event::Read, options.read_activity)
    {
        return;
    }
    let Some(active) = replica.active() else { return };
    // A fortified lease needs no renewal, and appends renew an ordinary one.
    let term = replica.leadership.serving_term();
    if replica.is_supported(term) {
        return;
    }
    if replica.quorum_age(term).is_some_and(|age| age < options.lease_renewal / 2) {
        return;
    }
    replica.context().metrics.lease_renewals.inc();
    replica.context().runtime.spawn(Box::pin(async move { active.raft.heartbeat().await }));
}

impl Replica {
    /// True if no other leader can have been elected up to now, by a clock reading taken in this call. Either a quorum
    /// acknowledged a recent request, or a quorum has fortified this leader and still supports its store.
    pub(crate) fn holds_lease(&self, term: u64) -> bool {
        let age = self.quorum_age(term);
        age.is_some_and(|age| age <= self.context.options.safe_lease()) || self.is_supported(term)
    }

    /// True if this replica leads in `term`, but its lease has expired. It must confirm its leadership before it
    /// proposes, because an entry that reaches no quorum has an undetermined outcome.
    pub(crate) fn has_lost_quorum(&self, term: u64) -> bool {
        let context = &self.context;
        !self.is_supported(term)
            && self
                .quorum_age(term)
                .is_some_and(|age| age > context.timeout_for(context.options.lease, 1))
            && self.leadership.is_elected_in(term)
    }

    /// The age of the newest request that a quorum has acknowledged to this leader in `term`, or `None` if there is
    /// none.
    pub(crate) fn quorum_age(&self, term: u64) -> Option<Duration> {
        let now = self.context.runtime.now();
        Some(now.saturating_sub(self.quorum_sent(term, now)?))
    }

    /// True if a quorum has fortified this leader in `term` and still supports its store.
    pub(crate) fn is_supported(&self, term: u64) -> bool {
        let (support, now) = (&self.context.support, self.context.runtime.now());
        let applied = self.applied.record();
        let members = &applied.members.voter_sets;
        self.leadership.quorum_tracker().are_supported(term, self.id, members, |store, epoch_id| {
            support.holds(store, epoch_id, now)
        })
    }

    fn quorum_sent(&self, term: u64, now: Duration) -> Option<Duration> {
        self.leadership.quorum_tracker().quorum_sent(
            term,
            self.id,
            now,
            &self.applied.record().members.voter_sets,
        )
    }

    /// Waits until a quorum has acknowledged a request that this leader sent in `term`, at `since` or later. Returns
    /// false at `deadline`.
    pub(crate) async fn acknowledged(
        &self,
        term: u64,
        since: Duration,
        deadline: Duration,
    ) -> bool {
        loop {
            let next = self.leadership.quorum_tracker().next();
            let now = self.context.runtime.now();
            if self.quorum_sent(term, now).is_some_and(|sent| sent >= since) {
                return true;
            }
            let left = deadline.saturating_sub(now);
            if left.is_zero() || self.context.runtime.timeout(left, next).await.is_err() {
                return false;
            }
        }
    }

    /// CheckQuorum, run when a member refuses a vote because of this leader of `term`. The leader steps down if it
    /// cannot reach a quorum. Otherwise the members that it does reach would block elections for as long as its store
    /// is live.
    pub(crate) fn check_quorum(self: &Arc<Self>, term: u64) {
        if self.holds_lease(term) || !self.leadership.begin_quorum_check() {
            return;
        }
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let begun = replica.context.runtime.now();
            // ReadIndex also waits for apply, so it may fail although a quorum has responded.
            if let Ok(active) = replica.instance().await
                && replica.read_index(&active, CHECK_QUORUM_TIMEOUT).await.is_err()
                && !replica.acknowledged(term, begun, begun).await
                && replica.still_leads(term, Duration::MAX)
            {
                tracing::info!(range = %replica.range_id(), term, "the leader cannot reach a quorum: stepping down");
                replica.restart(&active).await;
            }
            replica.leadership.end_quorum_check();
        }));
    }
}
