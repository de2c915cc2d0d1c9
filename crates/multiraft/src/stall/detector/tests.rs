//! The verdicts of a store, by its delays and those of its peers.

mod leading;

use super::*;

const LIMITS: Limits = Limits { stuck: Duration::from_secs(3), slow: Duration::from_millis(100) };
const WELL: [PeerCondition; 2] = [Some(well()), Some(well())];

const fn well() -> Condition {
    let delays = [Duration::from_millis(2); STAGES];
    Condition { delays, stalled: None, is_resigned: false, is_withdrawn: false, cpu_share: None }
}

fn delayed(stage: Stage, ms: u64) -> PeerCondition {
    let mut condition = well();
    condition.delays[stage as usize] = Duration::from_millis(ms);
    Some(condition)
}

/// A store that takes five samples a second.
struct Store {
    detector: Detector,
    age: StepAge,
    limits: Limits,
    now: Duration,
}

impl Store {
    fn new() -> Self {
        let (detector, age, now) = Default::default();
        Self { detector, age, limits: LIMITS, now }
    }

    fn run(
        &mut self,
        seconds: u64,
        (stage, sample): (Stage, ProgressSample),
        peers: &[PeerCondition],
    ) -> Condition {
        let (gap, mut condition) = (Duration::from_millis(200), Condition::default());
        for _ in 0..seconds * 5 {
            let mut samples = [Delay::default(); STAGES];
            samples[stage as usize] = self.age.delay(sample, gap);
            condition = self.detector.update(samples, peers, self.limits, self.now);
            self.now += gap;
        }
        condition
    }
}

fn hangs(stage: Stage) -> (Stage, ProgressSample) {
    (stage, ProgressSample { is_busy: true, ..ProgressSample::default() })
}

fn takes(stage: Stage, ms: u64) -> (Stage, ProgressSample) {
    (stage, ProgressSample { longest: Duration::from_millis(ms), ..ProgressSample::default() })
}

/// The stall, and whether the store has resigned and withdrawn.
fn verdict(it: Condition) -> (Option<(Stage, bool)>, bool, bool) {
    (it.stalled, it.is_resigned, it.is_withdrawn)
}

#[test]
fn a_stuck_store_withdraws_until_it_advances() {
    let mut store = Store::new();
    assert_eq!(verdict(store.run(3, hangs(Stage::Workers), &WELL)), (None, false, false));
    let stuck = store.run(1, hangs(Stage::Workers), &WELL);
    assert_eq!(verdict(stuck), (Some((Stage::Workers, true)), true, true));
    assert_eq!(
        stuck.stall().unwrap().to_string(),
        "stuck: a worker thread has been blocked for 4 s"
    );
    assert_eq!(verdict(store.run(1, takes(Stage::Workers, 0), &WELL)), (None, true, false));
}

#[test]
fn a_store_withdraws_only_if_a_majority_is_in_better_shape() {
    let withdraws = |peers: &[PeerCondition]| {
        let condition = Store::new().run(5, hangs(Stage::Log), peers);
        assert_eq!(condition.stalled, Some((Stage::Log, true)));
        assert_eq!(condition.is_resigned, condition.is_withdrawn);
        condition.is_withdrawn
    };
    let (ok, bad) = (Some(well()), delayed(Stage::Log, 2000));
    assert!(!withdraws(&[bad, bad]), "a store withdrew although all are stuck");
    assert!(!withdraws(&[]) && !withdraws(&[ok]) && !withdraws(&[ok, bad]));
    assert!(!withdraws(&[ok, ok, bad, bad]) && withdraws(&[ok, ok, ok, bad]));
    assert!(withdraws(&[None, None]), "older builds count as well");
}

#[test]
fn a_stage_is_slow_only_for_long_and_beside_quicker_stores() {
    let slow = |seconds, sample, peers: &[PeerCondition]| {
        let condition = Store::new().run(seconds, sample, peers);
        assert_eq!(
            (condition.is_resigned, condition.is_withdrawn),
            (condition.stalled.is_some(), false)
        );
        condition.stalled.map(|(stage, _)| stage)
    };
    assert_eq!(slow(3, takes(Stage::Log, 101), &WELL), Some(Stage::Log));
    assert_eq!(slow(3, takes(Stage::Cpu, 30), &WELL), Some(Stage::Cpu), "its delays add up");
    assert_eq!(slow(2, takes(Stage::Log, 900), &WELL), None, "a brief spike");
    assert_eq!(slow(9, takes(Stage::Log, 100), &WELL), None, "quick enough");
    assert_eq!(slow(9, takes(Stage::Apply, 900), &WELL), None, "large batches");
    assert_eq!(slow(9, takes(Stage::Workers, 900), &WELL), None, "a busy node");
    assert_eq!(slow(9, takes(Stage::Log, 500), &[delayed(Stage::Log, 100), WELL[0]]), None);
    assert_eq!(slow(9, takes(Stage::Log, 500), &[None, None]), None, "nothing to compare with");
}

#[test]
fn a_store_that_relapses_stays_resigned_for_longer() {
    let mut store = Store::new();
    let resigned_s = |store: &mut Store| {
        assert!(store.run(3, takes(Stage::Log, 400), &WELL).is_resigned);
        let left = store.detector.resigned_for(store.now).as_secs() + 1;
        assert!(store.run(left, takes(Stage::Log, 1), &WELL).is_resigned);
        assert!(!store.run(3, takes(Stage::Log, 1), &WELL).is_resigned);
        left
    };
    for expected in [60, 120, 240, 480, 960, 1920, 3600, 3600] {
        assert_eq!(resigned_s(&mut store), expected);
    }
    store.now += BACKOFF_MAX;
    assert_eq!(resigned_s(&mut store), 60, "it was well for long enough");
}

#[test]
fn a_recovered_store_leads_again_when_it_is_needed() {
    let resigned = Some(Condition { is_resigned: true, ..well() });
    for peers in [&[WELL[0], resigned][..], &WELL[..1]] {
        let mut store = Store::new();
        assert!(store.run(3, takes(Stage::Log, 400), &WELL).is_resigned);
        assert!(store.run(9, takes(Stage::Log, 1), &WELL).is_resigned);
        assert!(!store.run(1, takes(Stage::Log, 1), peers).is_resigned);
    }
}

#[test]
fn without_a_limit_for_slowness_only_a_stuck_store_resigns() {
    let mut store = Store { limits: Limits { slow: Duration::ZERO, ..LIMITS }, ..Store::new() };
    assert_eq!(verdict(store.run(9, takes(Stage::Log, 900), &WELL)), (None, false, false));
    assert!(store.run(4, hangs(Stage::Log), &WELL).is_withdrawn);
    assert_eq!(verdict(store.run(1, takes(Stage::Log, 1), &WELL)), (None, false, false));
}

#[test]
fn a_pause_of_the_process_hardly_ages_a_step() {
    let mut age = StepAge::default();
    age.observe(Some(7), Duration::ZERO);
    assert_eq!(age.observe(Some(7), Duration::from_secs(60)), SAMPLE_GAP_MAX);
    assert_eq!(age.observe(Some(8), Duration::from_secs(1)), Duration::ZERO);
}

#[test]
fn a_wait_for_a_cpu_does_not_count_against_the_disk() {
    let mut detector = Detector::default();
    let mut samples = [Delay::default(); STAGES];
    samples[Stage::Log as usize].longest = Duration::from_millis(180);
    samples[Stage::Cpu as usize].longest = Duration::from_millis(400);
    let verdicts =
        (0..9).map(|at| detector.update(samples, &WELL, LIMITS, Duration::from_secs(at)));
    assert_eq!(verdicts.filter_map(|it| it.stalled).collect::<Vec<_>>(), [(Stage::Cpu, false); 7]);
}
