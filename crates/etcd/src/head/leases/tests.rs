//! When leases expire, and when they get checkpoints.

use super::*;

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// What is due at `seconds`, if there was no outage since the last confirmation.
fn due_at(leases: &Leases, seconds: u64) -> Vec<Due> {
    leases.confirm(at(seconds), at(1000));
    leases.take_due()
}

fn expiries_at(leases: &Leases, seconds: u64) -> Vec<Due> {
    let mut due = due_at(leases, seconds);
    due.retain(|it| matches!(it, Due::Expiry(_)));
    due
}

/// Serves from `from` to `until`. Returns what was due, and when.
fn serve(leases: &Leases, from: Duration, until: Duration) -> Vec<(Duration, Due)> {
    const STEP: Duration = Duration::from_millis(10);
    let mut all = Vec::new();
    let mut now = from;
    while now < until {
        now += STEP;
        leases.confirm(now, at(1));
        while leases.has_due() {
            let due = leases.take_due();
            for it in &due {
                if let Due::Expiry(id) = it {
                    leases.applied(&[LeaseEvent::Ended(*id)], now);
                }
            }
            all.extend(due.into_iter().map(|it| (now, it)));
        }
    }
    all
}

/// When an abandoned lease ends, if each leader serves for `term`; `None` if it outlives ten times its time to live.
fn end_under_leaders(ttl: u64, term: Duration) -> Option<Duration> {
    let mut row = Lease { ttl: ttl as i64, left_ms: 0 };
    let mut now = Duration::ZERO;
    while now < at(10 * ttl) {
        let leases = Leases::default();
        leases.load(1, vec![(1, row)], now);
        for (when, due) in serve(&leases, now, now + term) {
            match due {
                Due::Expiry(_) => return Some(when),
                Due::Checkpoint { left_ms, .. } => row.left_ms = left_ms,
            }
        }
        now += term;
    }
    None
}

#[test]
fn an_abandoned_lease_ends_in_twice_its_time_however_often_the_leader_changes() {
    for ttl in [2, 15, 600] {
        for term_ms in [250, 490, 1000, 3900, 59_000] {
            let end = end_under_leaders(ttl, Duration::from_millis(term_ms));
            assert!(
                end.is_some_and(|end| end <= at(2 * ttl + 1)),
                "changes of leader kept a lease: {ttl} s, {term_ms} ms"
            );
            assert!(end >= Some(at(ttl)), "{end:?} is early");
        }
    }
}

#[test]
fn an_abandoned_lease_ends_although_outages_recur() {
    let leases = Leases::default();
    leases.load(1, Vec::new(), at(0));
    leases.applied(&[LeaseEvent::Renewed { id: 1, ttl: 15 }], at(0));
    let mut due = (0..12).flat_map(|round| serve(&leases, at(5 * round), at(5 * round + 3)));
    assert!(due.any(|(_, due)| due == Due::Expiry(1)));
}

#[test]
fn a_lease_that_is_renewed_in_time_gets_no_checkpoint() {
    let leases = Leases::default();
    leases.load(1, vec![(1, Lease { ttl: 15, left_ms: 0 })], at(0));
    for round in 0..20 {
        assert_eq!(leases.renew(1, 1, at(7 * round)), Some(15));
        assert_eq!(serve(&leases, at(7 * round), at(7 * round + 7)), []);
    }
    let abandoned = serve(&leases, at(140), at(150));
    let times: Vec<_> = abandoned.iter().map(|(when, _)| when.as_millis()).collect();
    assert_eq!(times, [140_500, 144_250, 148_000], "two checkpoints and the expiry");
}

#[test]
fn a_leader_that_inherits_many_leases_writes_their_checkpoints_later() {
    let leases = Leases::default();
    leases.load(1, (1..=20_000).map(|id| (id, Lease { ttl: 60, left_ms: 0 })).collect(), at(0));
    assert_eq!(leases.next_due(), Some(at(5)));
}

#[test]
fn a_lease_does_not_expire_while_its_keep_alive_waits_for_the_sequencer() {
    let leases = Leases::default();
    leases.load(1, vec![(1, Lease { ttl: 10, left_ms: 2000 })], at(0));
    assert_eq!(leases.renew(1, 1, at(1)), None);
    assert_eq!(expiries_at(&leases, 3), [], "a lease expired although a keep-alive had arrived");
    assert_eq!(leases.renew(1, 1, at(3)), None, "the checkpoint is still stored");
}

#[test]
fn an_outage_starts_a_lease_again_with_the_time_of_its_checkpoint() {
    let leases = Leases::default();
    let stored = vec![(1, Lease { ttl: 5, left_ms: 0 }), (2, Lease { ttl: 900, left_ms: 9000 })];
    leases.load(1, stored, at(0));
    leases.confirm(at(100), at(1));
    assert_eq!([1, 2].map(|id| leases.seconds_left(id, at(100))), [Some(5), Some(9)]);
    assert_eq!(expiries_at(&leases, 104), []);
    assert_eq!(expiries_at(&leases, 105), [Due::Expiry(1)]);
    assert_eq!(expiries_at(&leases, 109), [Due::Expiry(1), Due::Expiry(2)]);
}

#[test]
fn a_lease_expires_a_whole_ttl_after_its_last_keep_alive() {
    let leases = Leases::default();
    leases.load(3, vec![(1, Lease { ttl: 5, left_ms: 0 })], at(0));
    assert_eq!((leases.renew(1, 4, at(1)), leases.renew(1, 3, at(4))), (None, Some(5)));
    assert_eq!(expiries_at(&leases, 8), []);
    assert_eq!(due_at(&leases, 9), [Due::Expiry(1)]);
    assert_eq!(leases.renew(1, 3, at(9)), None);
    leases.applied(&[LeaseEvent::Ended(1)], at(9));
    assert_eq!(leases.next_due(), None);
}

#[test]
fn a_draining_lease_is_due_at_once_under_any_leader() {
    let leases = Leases::default();
    let stored = vec![(1, Lease::default()), (2, Lease { ttl: 5, left_ms: 0 })];
    leases.load(3, stored, at(0));
    leases.applied(&[LeaseEvent::Draining(2)], at(0));
    assert_eq!((leases.renew(1, 3, at(0)), leases.renew(2, 3, at(0))), (None, None));
    assert_eq!(due_at(&leases, 0), [Due::Expiry(1), Due::Expiry(2)]);
}

#[test]
fn a_checkpoint_must_be_cleared_by_the_sequencer() {
    let leases = Leases::default();
    leases.load(
        1,
        vec![(1, Lease { ttl: 100, left_ms: 0 }), (2, Lease { ttl: 900, left_ms: 70_000 })],
        at(0),
    );
    let due = [(1, 40_001), (2, 10_001)].map(|(id, left_ms)| Due::Checkpoint { id, left_ms });
    assert_eq!(due_at(&leases, 60), due);
    assert_eq!(leases.renew(1, 1, at(61)), None, "a keep-alive left the lease's checkpoint");
    leases.applied(&[LeaseEvent::Renewed { id: 1, ttl: 100 }], at(61));
    assert_eq!(leases.renew(1, 1, at(62)), Some(100));
    assert_eq!(due_at(&leases, 70), [Due::Expiry(2)]);
}
