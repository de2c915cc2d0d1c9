//! Finds where the terms of a log end, which openraft needs each time an instance is built.
//!
//! An entry's term is stored with its payload, so each probe may read a large block. Elections leave small entries at
//! both ends of a log, and the search looks there before it bisects. The large entries between them then stay unread.

use std::io;

use crate::format::log_id::LogId;

/// The entries after the first that are probed one by one.
const HEAD_ENTRIES: u64 = 3;

/// The last entry of each term from `first` to `last`. The entries from index `cached_from` on cost no read.
pub(super) fn term_ends(
    first: LogId,
    last: LogId,
    cached_from: u64,
    mut probe: impl FnMut(u64) -> io::Result<LogId>,
) -> io::Result<Vec<LogId>> {
    // All ends below `low` are known. `above` holds probed entries, the lowest one last.
    let (mut ends, mut low, mut above) = (Vec::new(), first, vec![last]);
    while let Some(&high) = above.last() {
        if low.term == high.term || low.index + 1 >= high.index {
            if low.term != high.term {
                ends.push(low);
            }
            low = high;
            above.pop();
        } else if high.index >= cached_from && low.index + 1 < cached_from {
            above.push(probe(cached_from - 1)?);
        } else if low.index < first.index + HEAD_ENTRIES {
            above.push(probe(low.index + 1)?);
        } else {
            above.push(probe(low.index.midpoint(high.index))?);
        }
    }
    ends.push(last);
    Ok(ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ends that the search finds in a log with these terms, and the indexes that it probes.
    fn search(terms: &[u64], cached_from: u64) -> (Vec<LogId>, Vec<u64>) {
        let at = |index: u64| LogId { term: terms[index as usize], index };
        let mut probed = Vec::new();
        let probe = |index: u64| {
            probed.push(index);
            Ok(at(index))
        };
        let ends = term_ends(at(0), at(terms.len() as u64 - 1), cached_from, probe).unwrap();
        (ends, probed)
    }

    #[test]
    fn every_end_is_found_in_every_short_log() {
        for length in 1..=10_u64 {
            for elections in 0..1_u64 << length {
                let term = |index: u64| u64::from((elections % (1 << index)).count_ones());
                let terms: Vec<u64> = (0..length).map(term).collect();
                let is_end = |index: &u64| index + 1 == length || term(*index) != term(index + 1);
                let ends = (0..length).filter(is_end);
                let ends: Vec<LogId> =
                    ends.map(|index| LogId { term: term(index), index }).collect();
                for cached_from in 0..=length {
                    assert_eq!(search(&terms, cached_from).0, ends);
                }
            }
        }
    }

    #[test]
    fn the_middle_of_a_long_term_stays_unread() {
        let terms = [vec![0], vec![1; 1000], vec![2, 2, 3]].concat();
        let mut probed = search(&terms, 1001).1;
        probed.retain(|index| *index < 1001);
        assert_eq!(probed, [1000, 1]);
    }
}
