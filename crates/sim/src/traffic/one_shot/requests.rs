//! Draws one-shot transactions whose conditions hold about as often as they fail.

use std::collections::BTreeMap;

use cribwork_checker::Blob;
use cribwork_checker::one_shot::{Change, Reply, Request, State, Test};

use crate::random::Random;
use crate::traffic::{Worker, bank, register};

/// The states that a worker has last been told of.
#[derive(Default)]
pub(super) struct Requests {
    seen: BTreeMap<Blob, State>,
}

impl Requests {
    /// `count` requests that compete for the same few keys.
    pub(super) fn draw(&self, worker: &mut Worker, count: u64) -> Vec<Request> {
        let random = &mut worker.random;
        if random.chance(45) {
            let (one, other, _) = bank::draw_transfer(random);
            let accounts = [Blob::from(one), Blob::from(other)];
            return (0..count).map(|_| transfer(random, &accounts)).collect();
        }
        // Half of the draws stay among the first registers, whose states the worker then often knows.
        let bound = if random.chance(50) { 3 } else { register::KEYS.end };
        let width = *random.pick(&[1, 1, 2, 3, 4]);
        let keys: Vec<Blob> =
            (0..width).map(|_| register::key(random.below(bound)).into()).collect();
        (0..count).map(|_| self.on_registers(worker, &keys)).collect()
    }

    fn on_registers(&self, worker: &mut Worker, keys: &[Blob]) -> Request {
        let mut request = Request::default();
        for key in keys {
            let seen = self.seen.get(key).cloned().unwrap_or_default();
            let is_tested = worker.random.chance(35);
            if is_tested {
                request.conditions.push((key.clone(), test(&mut worker.random, &seen)));
            }
            let changes = *worker.random.pick(&[0, 1, 1, 1, 2]);
            request.changes.extend((0..changes).map(|_| (key.clone(), change(worker, &seen))));
            if worker.random.chance(30) || (changes == 0 && !is_tested) {
                request.gets.push(key.clone());
            }
        }
        request
    }

    pub(super) fn learn(&mut self, request: &Request, reply: &Reply) {
        match reply {
            Reply::Applied { states: Some(states), .. } => self.seen.extend(states.iter().cloned()),
            Reply::Unmet { condition, found: Some(found) } => {
                let tested = request.conditions.get(*condition);
                self.seen.extend(tested.map(|(key, _)| (key.clone(), found.clone())));
            }
            _ => {}
        }
    }
}

/// A transfer in either direction. The amounts are large, so an account often lacks one and has it soon after.
fn transfer(random: &mut Random, [one, other]: &[Blob; 2]) -> Request {
    let (from, to) = if random.chance(50) { (one, other) } else { (other, one) };
    let amount = random.within(1..bank::OPENING as u64) as i64;
    let mut conditions = vec![(from.clone(), Test::AtLeast(amount))];
    if random.chance(30) {
        conditions.push((to.clone(), Test::AtMost(bank::OPENING)));
    }
    let changes = vec![(from.clone(), Change::Add(-amount)), (to.clone(), Change::Add(amount))];
    Request { conditions, changes, ..Request::default() }
}

/// An integer close to that of `seen`.
fn near(random: &mut Random, seen: &State) -> i64 {
    let text = seen.value.as_ref().and_then(|value| std::str::from_utf8(value).ok());
    let number: i64 = text.and_then(|text| text.parse().ok()).unwrap_or(0);
    number.saturating_add(random.below(7) as i64 - 3)
}

fn test(random: &mut Random, seen: &State) -> Test {
    match (random.below(5), &seen.value) {
        (0, Some(value)) => Test::Equals(value.clone()),
        (0 | 1, _) => Test::Absent,
        (2, _) => Test::Version(seen.version),
        (3, _) => Test::AtLeast(near(random, seen)),
        _ => Test::AtMost(near(random, seen)),
    }
}

fn change(worker: &mut Worker, seen: &State) -> Change {
    match worker.random.below(40) {
        0..20 => Change::Add(worker.random.below(2000) as i64 - 500),
        20..24 => Change::Min(near(&mut worker.random, seen)),
        24..28 => Change::Max(near(&mut worker.random, seen)),
        28..34 => Change::Put(register::value(worker.unique()).into()),
        34..38 => Change::Delete,
        // These make this change, or a later one, inapplicable.
        38 => Change::Add(i64::MAX),
        _ => Change::Put(format!("text{}", worker.unique()).into()),
    }
}
