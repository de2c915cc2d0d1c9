//! The `progress` checker: while a network fault lasts and a quorum is connected, every call succeeds in time.

use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time from the first attempt of a call to its success, among near nodes.
pub(crate) const PROGRESS_MAX: Duration = Duration::from_secs(10);

/// The round trips that a call may take in addition: for a failover, new connections, and the call's own steps.
pub(crate) const CALL_ROUND_TRIPS: u32 = 30;
/// The same for a backup, which makes dozens of calls in sequence, and so meets several failovers.
pub(crate) const BACKUP_ROUND_TRIPS: u32 = 200;

/// The kind of a call, and the number of the client or node that waits for it.
pub(crate) type Call = (&'static str, usize);

struct Pending {
    since: Duration,
    limit: Duration,
    last_error: Option<String>,
    is_reported: bool,
}

/// The calls that have not yet succeeded, and the statistics of the others.
#[derive(Default)]
pub(crate) struct Progress {
    pending: BTreeMap<Call, Pending>,
    /// The number of successes of each kind, and the longest wait for one.
    succeeded: BTreeMap<&'static str, (u64, Duration)>,
}

impl Progress {
    pub(crate) fn begin(&mut self, call: Call, since: Duration, limit: Duration) {
        self.pending.insert(call, Pending { since, limit, last_error: None, is_reported: false });
    }

    /// Notes a failed attempt. The call stays pending.
    pub(crate) fn fail(&mut self, call: Call, error: String) {
        if let Some(pending) = self.pending.get_mut(&call) {
            pending.last_error = Some(error);
        }
    }

    pub(crate) fn succeed(&mut self, call: Call, now: Duration) {
        let Some(pending) = self.pending.remove(&call) else { return };
        let (count, longest) = self.succeeded.entry(call.0).or_default();
        (*count, *longest) = (*count + 1, now.saturating_sub(pending.since).max(*longest));
    }

    /// Describes a call that is late, or that has failed although none `may_fail`. Each is reported once.
    pub(crate) fn check(&mut self, now: Duration, may_fail: bool) -> Option<String> {
        let mut unreported = self.pending.iter_mut().filter(|(_, it)| !it.is_reported);
        unreported.find_map(|((kind, number), call)| {
            let what = match &call.last_error {
                Some(error) if !may_fail => format!("failed: {error}"),
                _ if now <= call.since + call.limit => return None,
                Some(error) => format!("has failed for {:?}: {error}", call.limit),
                None => format!("has not ended after {:?}", call.limit),
            };
            call.is_reported = true;
            Some(format!("{now:?}: {kind} {number} {what}"))
        })
    }

    /// Whether a call that began before `time` has neither succeeded nor been reported.
    pub(crate) fn is_undecided(&self, time: Duration) -> bool {
        self.pending.values().any(|call| call.since < time && !call.is_reported)
    }

    /// Adds the statistics to `checked`.
    pub(crate) fn report(&self, checked: &mut BTreeMap<String, u64>) {
        for (kind, (count, longest)) in &self.succeeded {
            checked.insert(format!("progress-{kind}"), *count);
            checked.insert(format!("progress-{kind}-longest-ms"), longest.as_millis() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_calls_and_forbidden_failures_are_reported_once() {
        let (mut progress, late) = (Progress::default(), PROGRESS_MAX * 2);
        for kind in ["raw", "feed", "backup"] {
            progress.begin((kind, 1), Duration::ZERO, PROGRESS_MAX);
        }
        progress.succeed(("backup", 1), PROGRESS_MAX);
        progress.fail(("raw", 1), "no leader".to_owned());
        assert_eq!(progress.check(PROGRESS_MAX, true), None);
        assert!(progress.check(PROGRESS_MAX, false).unwrap().ends_with("raw 1 failed: no leader"));
        assert!(progress.is_undecided(late));
        assert!(progress.check(late, true).unwrap().contains("feed 1 has not ended"));
        assert_eq!(progress.check(late, false), None);
        assert!(!progress.is_undecided(late));
    }
}
