//! Stores that judge themselves together, while one of them has the load of a leader.

use super::*;
use crate::stall::cpu::PROBE_LENGTH;

const STEP: Duration = Duration::from_millis(200);
const HOUR_S: u64 = 3600;
/// CPU time, in milliseconds per second.
const LEADER_NEEDS: u64 = 1500;
const FOLLOWER_NEEDS: u64 = 20;
const LIMITED: u64 = 500;
const AMPLE: u64 = 8000;

#[derive(Default)]
struct Member {
    detector: Detector,
    condition: Condition,
    /// The CPU time that it can get, in milliseconds per second.
    cpu_limit: u64,
    cpu_time: Duration,
    probe_threads: u64,
    probe_end: Duration,
    /// How long a read takes while it leads, and while it follows, in milliseconds.
    leading_ms: u64,
    following_ms: u64,
}

/// The first store leads at the start. A resigned leader is followed by the next store that has not resigned.
struct Stores {
    members: Vec<Member>,
    leader: usize,
    probes: usize,
    now: Duration,
}

impl Stores {
    fn new(members: impl Iterator<Item = Member>) -> Self {
        Self { members: members.collect(), leader: 0, probes: 0, now: Duration::ZERO }
    }

    fn with_cpus(limits: &[u64]) -> Self {
        Self::new(limits.iter().map(|&cpu_limit| Member { cpu_limit, ..Member::default() }))
    }

    fn with_disks(leading_ms: &[u64]) -> Self {
        let member = |&leading_ms| Member { cpu_limit: AMPLE, leading_ms, ..Member::default() };
        Self::new(leading_ms.iter().map(member))
    }

    fn sample(&mut self, index: usize) {
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != index);
        let peers: Vec<_> = others.map(|(_, it)| Some(it.condition)).collect();
        let leads = index == self.leader;
        let it = &mut self.members[index];
        let probed = if self.now <= it.probe_end { it.probe_threads * 1000 } else { 0 };
        let needs = probed + if leads { LEADER_NEEDS } else { FOLLOWER_NEEDS };
        it.cpu_time += STEP * needs.min(it.cpu_limit) as u32 / 1000;
        let mut samples = [Delay::default(); STAGES];
        if needs > it.cpu_limit {
            samples[Stage::Cpu as usize].longest = STEP / 3;
        }
        let read_ms = if leads { it.leading_ms } else { it.following_ms };
        samples[Stage::Reads as usize].longest = Duration::from_millis(read_ms);
        it.detector.record_cpu_time(it.cpu_time, self.now);
        it.condition = it.detector.update(samples, &peers, LIMITS, self.now);
        if let Some(threads) = it.detector.begin_cpu_probe(&peers, LIMITS, self.now) {
            it.probe_threads = threads;
            it.probe_end = self.now + PROBE_LENGTH;
            self.probes += 1;
        }
    }

    /// Returns the stores that have become the leader meanwhile.
    fn run(&mut self, seconds: u64) -> Vec<usize> {
        let end = self.now + Duration::from_secs(seconds);
        let count = self.members.len();
        let mut leaders = Vec::new();
        while self.now < end {
            (0..count).for_each(|index| self.sample(index));
            let mut in_turn = (0..count).map(|offset| (self.leader + offset) % count);
            let willing = in_turn.find(|index| !self.members[*index].condition.is_resigned);
            if let Some(successor) = willing.filter(|index| *index != self.leader) {
                self.leader = successor;
                leaders.push(successor);
            }
            self.now += STEP;
        }
        leaders
    }
}

#[test]
fn a_leader_at_the_cpu_limit_of_all_stores_stays() {
    for count in [3, 5] {
        let mut stores = Stores::with_cpus(&vec![LIMITED; count]);
        assert_eq!(stores.run(HOUR_S), [0; 0], "a leader resigned for stores with the same limit");
        assert_eq!(stores.probes, 30 * (count - 1), "each follower probes every two minutes");
    }
}

#[test]
fn a_leader_with_less_cpu_than_the_others_resigns() {
    let mut stores = Stores::with_cpus(&[LIMITED, AMPLE, AMPLE]);
    assert_eq!(stores.run(5), [1]);
    assert_eq!(stores.run(HOUR_S), [0; 0]);
    assert_eq!(stores.probes, 2);
}

#[test]
fn a_delay_that_moves_with_the_leadership_moves_it_once() {
    for count in [3, 5] {
        let mut stores = Stores::with_disks(&vec![300; count]);
        assert_eq!(stores.run(HOUR_S), [1], "the leadership circled among equal disks");
        // The placement driver may give it to any store, also to the one that has resigned.
        for store in 0..count {
            stores.leader = store;
            assert_eq!(stores.run(60), [0; 0]);
        }
    }
}

#[test]
fn a_disk_that_is_much_slower_than_the_load_explains_resigns() {
    let mut stores = Stores::with_disks(&[300; 3]);
    assert_eq!(stores.run(100), [1]);
    stores.members[1].leading_ms = 2000;
    assert_eq!(stores.run(5), [2]);
    assert_eq!(stores.run(HOUR_S), [0; 0]);
}

#[test]
fn the_delay_of_a_load_is_forgotten_after_that_load() {
    let mut stores = Stores::with_disks(&[300; 3]);
    assert_eq!(stores.run(100), [1]);
    stores.members.iter_mut().for_each(|it| it.leading_ms = 1);
    stores.run(11 * 60);
    stores.members[1].leading_ms = 300;
    assert_eq!(stores.run(5), [2]);
}

#[test]
fn a_disk_that_stays_slow_without_load_excuses_no_other() {
    let mut stores = Stores::with_disks(&[300, 300, 1, 1, 1]);
    stores.members[0].following_ms = 300;
    assert_eq!(stores.run(20), [1, 2]);
}

#[test]
fn a_disk_that_is_slow_only_under_load_excuses_no_later_fault() {
    let mut stores = Stores::with_disks(&[300, 1, 1]);
    assert_eq!(stores.run(100), [1]);
    stores.members[1].leading_ms = 300;
    assert_eq!(stores.run(5), [2]);
}
