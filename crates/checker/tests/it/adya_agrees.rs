//! Cross-checks list-append histories with the crate `adya`, another native implementation of Elle.
//!
//! Both must agree on random histories, most of which have an injected error. They differ on purpose in these cases:
//!
//! * An element that no transaction appended is a violation here, and adya ignores it. This test injects none.
//! * Reads of a transaction with an unknown outcome count here only if it is known to have committed. So adya is given
//!   no other such reads, and no reads of failed transactions.
//! * A history without any dependency is "unknown" to adya. Here it passes, with the number of transactions checked.
//! * For a lost update, adya needs the transactions to be acknowledged, while here they need only have committed. Both
//!   find it in the graph once a transaction reads the list.

use cribwork_checker::{History, Isolation, Op, Operation, Options, Outcome, Step, append};

use crate::rng::Rng;
use crate::second_opinion::{adya_verdict, lists, translate};
use crate::store::{Load, simulate};

/// Injects one error.
fn damage(history: &History, rng: &mut Rng) -> History {
    let mut operations = history.operations().to_vec();
    let of_lists = |operation: &Operation| match &operation.op {
        Op::Txn(txn) => txn.steps.iter().any(|step| matches!(step, Step::List { .. })),
        _ => false,
    };
    let readers: Vec<usize> = (0..operations.len())
        .filter(|&at| operations[at].is_ok() && of_lists(&operations[at]))
        .collect();
    let Some(at) = rng.pick(&readers) else { return history.clone() };
    let longest: Vec<(String, Vec<u64>)> =
        lists(history, Outcome::Ok).map(|(key, elements)| (key, elements.to_vec())).collect();
    match rng.below(8) {
        0 => operations[at].outcome = Outcome::Failed,
        1 => {
            let at = rng.below(operations.len());
            operations[at].outcome = Outcome::Ok;
        }
        2 => {
            let length = operations[at].complete.unwrap() - operations[at].invoke;
            let invoke = rng.below(operations.len() * 6) as u64;
            // Doubles all times and gives this operation odd ones, so that no two events coincide.
            operations.iter_mut().for_each(|operation| {
                operation.invoke *= 2;
                operation.complete = operation.complete.map(|complete| complete * 2);
            });
            operations[at].invoke = invoke * 2 + 1;
            operations[at].complete = Some((invoke + length) * 2 + 1);
        }
        _ => {
            let Op::Txn(txn) = &mut operations[at].op else { unreachable!() };
            let reads: Vec<usize> = (0..txn.steps.len())
                .filter(|&step| matches!(txn.steps[step], Step::List { .. }))
                .collect();
            let step = rng.pick(&reads).unwrap();
            let Step::List { key, elements } = &mut txn.steps[step] else { unreachable!() };
            let others: Vec<Vec<u64>> = longest
                .iter()
                .filter(|(other, _)| *other == key.to_string())
                .map(|(_, elements)| elements.clone())
                .collect();
            damage_list(elements, &others, rng);
        }
    }
    operations.try_into().unwrap()
}

fn damage_list(elements: &mut Vec<u64>, others: &[Vec<u64>], rng: &mut Rng) {
    match rng.below(5) {
        0 => {
            elements.pop();
        }
        1 if elements.len() > 1 => {
            let at = rng.below(elements.len() - 1);
            elements.swap(at, at + 1);
        }
        2 if !elements.is_empty() => {
            let at = rng.below(elements.len());
            elements.insert(at, elements[at]);
        }
        3 if !elements.is_empty() => {
            let at = rng.below(elements.len());
            elements.remove(at);
        }
        _ => *elements = rng.pick(others).unwrap(),
    }
}

#[test]
fn adya_gives_the_same_verdict() {
    let mut counts = [0; 2];
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let isolation = if rng.percent(50) { Isolation::Snapshot } else { Isolation::Serializable };
        let load = Load {
            transactions: 3 + rng.below(20),
            keys: 1 + rng.below(3),
            clients: 1 + rng.below(5),
            isolation: if rng.percent(70) { isolation } else { Isolation::Snapshot },
            unknown_percent: 10,
            registers: false,
        };
        let (mut history, _) = simulate(seed, load);
        for _ in 0..rng.below(3) {
            history = damage(&history, &mut rng);
        }
        let history = promise(&history, isolation);
        for strict in [false, true] {
            let ours = append(&history, &Options { strict, ..Options::default() });
            let (theirs, types) = adya_verdict(&history, isolation, strict);
            let text = || translate(&history);
            assert_eq!(ours.ok(), theirs, "{seed} {strict}: {ours:#?} {types:?}\n{}", text());
            counts[usize::from(ours.ok())] += 1;
        }
    }
    assert!(counts.iter().all(|&count| count > 250), "{counts:?}");
}

fn promise(history: &History, promised: Isolation) -> History {
    let mut operations = history.operations().to_vec();
    for operation in &mut operations {
        if let Op::Txn(txn) = &mut operation.op {
            txn.isolation = promised;
        }
    }
    operations.try_into().unwrap()
}
