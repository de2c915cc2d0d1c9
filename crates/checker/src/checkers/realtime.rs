//! Compares each observation with the largest one that completed before it began.

/// A range of numbers, observed between two instants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    /// Index in the history.
    pub(crate) index: usize,
    pub(crate) invoke: u64,
    pub(crate) complete: u64,
    /// The lowest number, which is compared with earlier observations.
    pub(crate) low: u64,
    /// The highest number, which later observations are compared with.
    pub(crate) high: u64,
}

/// Calls `check` for every observation that has a predecessor, with the predecessor of the largest `high`. With
/// `touching`, an observation that begins at the instant when another completes counts as later.
pub(crate) fn for_each_preceded(
    observations: &[Observation],
    touching: bool,
    mut check: impl FnMut(&Observation, &Observation),
) {
    let mut by_invoke: Vec<&Observation> = observations.iter().collect();
    by_invoke.sort_by_key(|observation| (observation.invoke, observation.complete));
    let mut by_complete = by_invoke.clone();
    by_complete.sort_by_key(|observation| observation.complete);
    let mut ended = by_complete.into_iter().peekable();
    let mut largest: Option<&Observation> = None;
    for observation in by_invoke {
        let over = |earlier: &&&Observation| {
            earlier.complete < observation.invoke
                || touching && earlier.complete == observation.invoke
        };
        // An observation that begins and completes at the same instant does not precede itself.
        while let Some(earlier) =
            ended.next_if(|earlier| over(&earlier) && earlier.index != observation.index)
        {
            if largest.is_none_or(|largest| earlier.high > largest.high) {
                largest = Some(earlier);
            }
        }
        if let Some(largest) = largest {
            check(largest, observation);
        }
    }
}
