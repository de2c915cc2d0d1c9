//! Whether the history of a data directory contains a mark that a peer remembers.

use cribwork_proto::cribwork::lineage::Mark;
use cribwork_types::StoreId;
use cribwork_types::mutant;

/// Runs that a store remembers, the current one included. A handshake carries all of them.
pub(super) const RUNS_MAX: usize = 128;

/// How a history misses a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gap {
    /// The store got further than this directory did.
    Behind,
    /// Another copy of the directory has run under the same number.
    Forked,
}

impl Gap {
    /// What happened, for the operator. `witness` remembers the mark.
    pub(super) fn explain(self, witness: StoreId) -> String {
        let seen = match self {
            Gap::Behind => "a later state of it",
            Gap::Forked => "it run from another directory",
        };
        format!(
            "store {witness} has seen {seen}. Either this directory is an older copy, or a copy of it \
             has run since; it may lack acknowledged writes and votes"
        )
    }
}

/// Checks that `history`, the last mark of each run with the oldest first, has passed through `seen`. A mark from before
/// the oldest run cannot be judged, and passes.
pub(super) fn check(history: &[Mark], seen: Mark) -> Result<(), Gap> {
    if history.first().is_some_and(|oldest| seen.run < oldest.run) {
        return Ok(());
    }
    let run = history.iter().find(|mark| mark.run == seen.run).ok_or(Gap::Behind)?;
    if run.incarnation != seen.incarnation && !mutant!("fork-unnoticed") {
        return Err(Gap::Forked);
    }
    if run.step < seen.step { Err(Gap::Behind) } else { Ok(()) }
}

/// Adds a new run to `history`, and drops the oldest beyond [`RUNS_MAX`].
pub(super) fn begin_run(history: &mut Vec<Mark>, incarnation: u64) {
    let run = history.last().map_or(1, |last| last.run + 1);
    history.push(Mark { run, incarnation, step: 0 });
    history.drain(..history.len().saturating_sub(RUNS_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(run: u64, incarnation: u64, step: u64) -> Mark {
        Mark { run, incarnation, step }
    }

    #[test]
    fn every_mark_that_the_store_has_passed_is_accepted() {
        let history = [mark(3, 30, 9), mark(4, 40, 0), mark(5, 50, 2)];
        for seen in [mark(3, 30, 0), mark(3, 30, 9), mark(4, 40, 0), mark(5, 50, 2), mark(2, 7, 7)]
        {
            assert_eq!(check(&history, seen), Ok(()), "{seen:?}");
        }
    }

    #[test]
    fn a_copy_is_refused_however_often_and_long_it_has_run_since() {
        let mut copy = vec![mark(1, 10, 5)];
        assert_eq!(check(&copy, mark(1, 10, 6)), Err(Gap::Behind), "copied while running");
        assert_eq!(check(&copy, mark(2, 20, 0)), Err(Gap::Behind), "copied while stopped");
        assert_eq!(check(&[], mark(1, 10, 0)), Err(Gap::Behind), "copied before the first mark");
        for incarnation in 1000..1100 {
            begin_run(&mut copy, incarnation);
            copy.last_mut().unwrap().step = 99;
            assert_eq!(check(&copy, mark(1, 10, 6)), Err(Gap::Behind));
            let forked = check(&copy, mark(2, 20, 0));
            assert_eq!(forked, Err(Gap::Forked), "a copy's run passed as the original's");
        }
    }

    #[test]
    fn the_history_is_bounded() {
        let mut history = Vec::new();
        (0..300).for_each(|incarnation| begin_run(&mut history, incarnation));
        assert_eq!((history.len(), history.last().unwrap().run), (RUNS_MAX, 300));
    }
}
