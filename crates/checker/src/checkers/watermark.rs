//! Numbers that must never decrease.

use std::collections::BTreeMap;

use crate::checkers::realtime::{Observation, for_each_preceded};
use crate::{History, Op, Options, Verdict};

/// Checks acknowledged observations of numbers: those of one name and owner by one process never decrease. Items:
/// acknowledged observations.
pub fn watermark(history: &History, _options: &Options) -> Verdict {
    let mut verdict = Verdict::new("watermark");
    let mut series: BTreeMap<(u64, &str, &str), Vec<Observation>> = BTreeMap::new();
    for (index, operation) in history.iter().filter(|(_, operation)| operation.is_ok()) {
        if let Op::Watermark { name, of, value } = &operation.op {
            let complete = operation.complete.unwrap_or(u64::MAX);
            let (low, high, invoke) = (*value, *value, operation.invoke);
            let observation = Observation { index, invoke, complete, low, high };
            series.entry((operation.process, name, of)).or_default().push(observation);
            verdict.checked += 1;
        }
    }
    for ((process, name, of), observations) in series {
        // A process is sequential, so an observation that begins when another completes comes later.
        for_each_preceded(&observations, true, |earlier, later| {
            if later.low < earlier.high {
                let what = format!(
                    "decreased: {name} of {of}, as process {process} saw it, from {} to {}",
                    earlier.high, later.low
                );
                verdict.violation(what, [earlier.index, later.index]);
            }
        });
    }
    verdict
}
