//! The switches of mutants and buggify sites, in a build that has them.
//!
//! They are process-wide, so this file is its own test binary and has one test per switch.

use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work, fires, put_to_work, strikes};
use cribwork_types::seeded::{Bug, has, put_in};

fn active_mutants() -> Vec<Bug> {
    Bug::ALL.iter().copied().filter(|bug| has(*bug)).collect()
}

fn enabled_quirks() -> Vec<Quirk> {
    Quirk::ALL.iter().copied().filter(|quirk| at_work(*quirk)).collect()
}

/// The calls, out of 50,000, on which `quirk` fires: enough for the rarest one.
fn firings(quirk: Quirk) -> Vec<u32> {
    (0..50_000).filter(|_| strikes(quirk)).collect()
}

fn firing_quirks() -> Vec<Quirk> {
    Quirk::ALL.iter().copied().filter(|quirk| !firings(*quirk).is_empty()).collect()
}

#[test]
fn only_the_chosen_mutant_is_active() {
    assert_eq!(active_mutants(), [], "off by default");
    for &bug in Bug::ALL {
        put_in(Some(bug));
        assert_eq!(active_mutants(), [bug]);
        assert_eq!(mutant!("lost-vote"), bug == Bug::LostVote);
    }
    put_in(None);
    assert_eq!(active_mutants(), [], "off again");
}

#[test]
fn only_the_chosen_quirks_fire_and_the_seed_decides_when() {
    assert_eq!((enabled_quirks(), firing_quirks()), (vec![], vec![]), "off by default");
    for &quirk in Quirk::ALL {
        put_to_work(&[quirk], 1);
        assert_eq!((enabled_quirks(), firing_quirks()), (vec![quirk], vec![quirk]));
    }
    let with_seed = |seed| {
        put_to_work(Quirk::ALL, seed);
        firings(Quirk::LoseMessage)
    };
    assert_eq!(with_seed(7), with_seed(7));
    assert_ne!(with_seed(7), with_seed(8));
    assert_eq!(enabled_quirks(), Quirk::ALL);
    let runs_with_site = |quirks| {
        let has_site = |seed: &u64| {
            put_to_work(quirks, *seed);
            fires("a-named-site", 1)
        };
        (0..1000).filter(has_site).count()
    };
    assert!((400..600).contains(&runs_with_site(Quirk::ALL)));
    assert_eq!(runs_with_site(&[]), 0);
    assert_eq!((enabled_quirks(), firing_quirks()), (vec![], vec![]), "off again");
}
