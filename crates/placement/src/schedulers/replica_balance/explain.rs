//! Explanations of the replica balance scheduler's decisions.

use cribwork_types::StoreId;

use super::{Move, REPLICA_BALANCE, Spread, schedule};
use crate::schedulers::replica_ledger::{ReplicaLedger, Requirements, Urgency, mib};
use crate::schedulers::{heads, repair};
use crate::{Candidate, Decision, Operator, RangeView, StoreView};

/// The decision for a move, described in the state before it. In an exchange, `other` is the range that moves back.
pub(super) fn decision(
    ledger: &ReplicaLedger<'_>,
    found: &Move<'_>,
    other: Option<&RangeView>,
) -> Decision {
    let Move { range, from, to } = *found;
    let id = range.descriptor.id;
    let mut summary = format!(
        "range {id}: {} from store {from} ({} in {} replicas) to store {to} ({} in {})",
        mib(range.size_bytes),
        mib(ledger.data_bytes(from)),
        ledger.held(from),
        mib(ledger.data_bytes(to)),
        ledger.held(to),
    );
    if let Some(other) = other {
        summary += &format!(", in exchange for range {}", other.descriptor.id);
    }
    Decision {
        subject: id,
        scheduler: REPLICA_BALANCE,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) }),
        chosen: Some(to),
        candidates: candidates(ledger, range, from, Some(to)),
        summary,
    }
}

fn candidates(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    from: StoreId,
    chosen: Option<StoreId>,
) -> Vec<Candidate> {
    let (held, spread) = (ledger.held(from), Spread::of(ledger));
    let refuse = |store: &StoreView| {
        let misfit = ledger.misfit(range, store.id, Some(from));
        let holds = ledger.held(store.id);
        if misfit > ledger.misfit(range, from, None) {
            Some(misfit.describe("more"))
        } else if spread.counts_differ(ledger, from, store.id) {
            None
        } else if !spread.loads_differ(ledger, from, store.id) {
            Some("has about the same load".to_owned())
        } else if ledger.weight(range).saturating_mul(2) > ledger.gap(from, store.id) {
            Some("has too much load for a move to improve the balance".to_owned())
        } else if !spread.counts_allow(ledger, from, store.id) {
            Some(format!("holds {holds} replicas, and store {from} only {held}"))
        } else {
            None
        }
    };
    let wanted =
        Requirements { range, leaving: Some(from), urgency: Urgency::Balance, refuse: &refuse };
    let mut candidates = ledger.choose(&wanted).candidates;
    for candidate in &mut candidates {
        if Some(candidate.store) == chosen {
            candidate.rejected_because = None;
        } else if candidate.rejected_because.is_none() {
            let why = match chosen {
                Some(chosen) => format!("store {chosen} is at least as good"),
                None => "other moves come first".to_owned(),
            };
            candidate.rejected_because = Some(why);
        }
    }
    candidates
}

/// The replica balance scheduler's decision for one range.
pub(crate) fn decide(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Decision {
    let id = range.descriptor.id;
    let nothing = |candidates, why: String| Decision::nothing(id, REPLICA_BALANCE, candidates, why);
    if let Some(why) = ledger.blocked(range) {
        return nothing(Vec::new(), why);
    }
    if let Some(why) = repair::unmovable(ledger, range) {
        return nothing(Vec::new(), why.to_owned());
    }
    let planned = schedule(&mut ledger.clone());
    let count = planned.len();
    if let Some(decision) = planned.into_iter().find(|decision| decision.subject == id) {
        return decision;
    }
    let fullest = range.descriptor.voters().max_by_key(|voter| ledger.level(voter.store));
    let Some(from) = fullest.map(|voter| voter.store) else {
        return nothing(Vec::new(), "it has no voters".to_owned());
    };
    if heads::is_led_by(range, from) {
        return nothing(Vec::new(), format!("it stays on store {from}: {}", heads::LEADER_STAYS));
    }
    let why = match count {
        0 => {
            format!("no move within the limits evens out stores: {}", Spread::of(ledger).describe())
        }
        _ => format!("{count} moves of other ranges come first"),
    };
    nothing(candidates(ledger, range, from, None), why)
}
