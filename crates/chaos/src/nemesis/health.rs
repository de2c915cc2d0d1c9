//! Runs `cribwork health` repeatedly during a fault, and checks how soon it fails and passes again.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use serde::Serialize;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::nemesis::unix_ms;
use crate::system::stop::Stop;

/// `health` must fail this soon after a cluster is degraded, and keep failing.
const FAIL_WITHIN_MS: f64 = 5_000.0;
/// `health` must pass this soon after the fault is healed.
const PASS_WITHIN_MS: f64 = 10_000.0;
/// How long to wait for a pass, so that the report can say how late it was.
const PASS_LIMIT: Duration = Duration::from_secs(30);

/// One run of the command. Times are Unix milliseconds.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    begun_ms: f64,
    ended_ms: f64,
    /// The summary if it failed, `None` if it passed.
    failure: Option<String>,
    /// The problems that it listed.
    problems: Vec<Value>,
}

/// A thread that runs the command until this is dropped.
pub(crate) struct Probes {
    seen: Arc<Mutex<Vec<Probe>>>,
    ended: Arc<AtomicBool>,
}

impl Probes {
    /// Starts the thread, which waits for `pause` between two runs.
    pub(crate) fn start(cluster: &Cluster, pause: Duration) -> anyhow::Result<Self> {
        let mut command = Command::new(cluster.binary());
        command.args(["health", "--output", "json", "--endpoints", &cluster.endpoints()]);
        command.stdin(Stdio::null());
        let probes = Self { seen: Arc::default(), ended: Arc::default() };
        let (seen, ended) = (probes.seen.clone(), probes.ended.clone());
        std::thread::Builder::new().name("health".into()).spawn(move || {
            while !ended.load(Ordering::Relaxed) {
                let probe = run(&mut command);
                seen.lock().unwrap_or_else(PoisonError::into_inner).push(probe);
                std::thread::sleep(pause);
            }
        })?;
        Ok(probes)
    }

    /// The end of the first run that listed a problem for which `is_wanted` holds.
    pub(crate) fn first_listing(&self, is_wanted: impl Fn(&Value) -> bool) -> Option<f64> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.iter().find(|probe| probe.problems.iter().any(&is_wanted)).map(|probe| probe.ended_ms)
    }

    /// The problems that the latest run listed.
    pub(crate) fn last_problems(&self) -> Vec<Value> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.last().map(|probe| probe.problems.clone()).unwrap_or_default()
    }

    /// Waits for a pass after the fault was healed, and returns all runs.
    pub(crate) fn finish(self, stop: &Stop, healed_ms: f64) -> anyhow::Result<Vec<Probe>> {
        let seen = || self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let passed = || first_pass(&seen(), healed_ms).context("no pass");
        // A timeout needs no handling: the returned runs show that none passed.
        let _ = stop.wait("health passes", PASS_LIMIT, passed);
        stop.check()?;
        Ok(seen())
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

fn run(command: &mut Command) -> Probe {
    let begun_ms = unix_ms();
    let mut problems = Vec::new();
    let failure = match command.output() {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            problems = report["problems"].as_array().cloned().unwrap_or_default();
            let message = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Some(report["summary"].as_str().map_or_else(message, str::to_owned))
        }
        Err(error) => Some(error.to_string()),
    };
    Probe { begun_ms, ended_ms: unix_ms(), failure, problems }
}

/// The end of the first passing run that began after `healed_ms`.
fn first_pass(probes: &[Probe], healed_ms: f64) -> Option<f64> {
    let passed = probes.iter().find(|probe| probe.begun_ms >= healed_ms && probe.failure.is_none());
    passed.map(|probe| probe.ended_ms)
}

/// When a cluster was degraded; Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) from_ms: f64,
    pub(crate) to_ms: f64,
}

/// What `cribwork health` did around one fault, or the worst of several.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Timing {
    /// How long the cluster was degraded; null if the fault does not degrade it.
    degraded_ms: Option<f64>,
    /// Time from the start of the degradation until the command failed; null if it did not.
    fail_ms: Option<f64>,
    /// Time from the end of the fault until the command passed; null if it did not.
    pub(crate) pass_ms: Option<f64>,
    /// Runs that passed although the cluster had been degraded for 5 s, and still was.
    wrong_passes: usize,
    /// The summary of the first failure.
    #[serde(rename = "said")]
    message: Option<String>,
    /// The summary of the last failure.
    #[serde(rename = "said_last")]
    pub(crate) last_message: Option<String>,
}

impl Timing {
    pub(crate) fn of(probes: &[Probe], degraded: Option<Window>, healed_ms: f64) -> Self {
        let from_ms = degraded.map_or(0.0, |window| window.from_ms);
        let mut failures =
            probes.iter().filter(|it| it.failure.is_some() && it.ended_ms >= from_ms);
        let first = failures.clone().next();
        let is_wrong = |probe: &&Probe| {
            let is_due = probe.begun_ms >= from_ms + FAIL_WITHIN_MS;
            is_due
                && probe.failure.is_none()
                && degraded.is_some_and(|it| probe.ended_ms < it.to_ms)
        };
        Self {
            degraded_ms: degraded.map(|window| (window.to_ms - window.from_ms).round()),
            fail_ms: degraded.and(first).map(|probe| (probe.ended_ms - from_ms).round()),
            pass_ms: first_pass(probes, healed_ms).map(|at| (at - healed_ms).round()),
            wrong_passes: probes.iter().filter(is_wrong).count(),
            message: first.and_then(|probe| probe.failure.clone()),
            last_message: failures.next_back().and_then(|probe| probe.failure.clone()),
        }
    }

    /// The maximum of each time, and the summaries of the slowest failure.
    pub(crate) fn worst<'t>(all: impl Iterator<Item = &'t Timing> + Clone) -> Self {
        let most = |of: fn(&Timing) -> Option<f64>| all.clone().filter_map(of).reduce(f64::max);
        let fail_ms = most(|it| it.fail_ms);
        let slowest = all.clone().find(|it| it.fail_ms == fail_ms).cloned().unwrap_or_default();
        Self {
            degraded_ms: most(|it| it.degraded_ms),
            pass_ms: most(|it| it.pass_ms).filter(|_| all.clone().all(|it| it.pass_ms.is_some())),
            wrong_passes: all.clone().map(|it| it.wrong_passes).sum(),
            ..slowest
        }
    }

    /// The limits that were missed. A fault that is over within 5 s may go unnoticed.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let must_fail = self.degraded_ms.is_some_and(|took| took >= FAIL_WITHIN_MS);
        if must_fail && self.fail_ms.is_none_or(|took| took > FAIL_WITHIN_MS) {
            problems.push("`cribwork health` did not fail within 5 s".to_owned());
        } else if self.wrong_passes > 0 {
            problems.push("`cribwork health` passed while the cluster was degraded".to_owned());
        }
        if self.pass_ms.is_none_or(|took| took > PASS_WITHIN_MS) {
            let message = self.last_message.as_deref().unwrap_or_default();
            problems.push(format!("`cribwork health` did not pass within 10 s: {message}"));
        }
        problems
    }

    /// A one-line summary.
    pub(crate) fn summary(&self) -> String {
        let after = |ms: f64| format!("after {:.1} s", ms / 1e3);
        let failed = match (self.degraded_ms, self.fail_ms) {
            (None, _) => "need not fail (not degraded)".to_owned(),
            (Some(_), Some(took)) => format!("fails {}", after(took)),
            (Some(took), None) => format!("does not fail (degraded for {:.1} s)", took / 1e3),
        };
        let passed = self.pass_ms.map_or("never".to_owned(), after);
        let message =
            self.message.as_ref().map(|message| format!("; output: {message}")).unwrap_or_default();
        format!("{failed}, passes {passed}{message}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fault from second 0 to `lasts`, and a run each second that fails during the given seconds.
    fn timing(lasts: u32, degrades: bool, fails: &[std::ops::Range<u32>]) -> Timing {
        let probe = |second: u32| Probe {
            begun_ms: f64::from(second) * 1e3,
            ended_ms: f64::from(second) * 1e3 + 100.0,
            failure: fails.iter().any(|it| it.contains(&second)).then(|| "down".to_owned()),
            problems: Vec::new(),
        };
        let to_ms = f64::from(lasts) * 1e3;
        let window = degrades.then_some(Window { from_ms: 0.0, to_ms });
        Timing::of(&(0..30).map(probe).collect::<Vec<_>>(), window, to_ms)
    }

    fn missed(timing: &Timing) -> String {
        timing.problems().join("; ")
    }

    #[test]
    fn each_limit_is_checked() {
        let good = timing(8, true, &[2..4, 4..11]);
        assert_eq!((good.fail_ms, good.pass_ms, &*missed(&good)), (Some(2100.0), Some(3100.0), ""));
        assert!(missed(&timing(8, true, &[])).contains("did not fail"));
        assert!(missed(&timing(8, true, &[5..6, 6..9])).contains("did not fail"));
        assert!(missed(&timing(8, true, &[1..6, 7..9])).contains("passed while"));
        assert!(
            missed(&timing(8, true, &[1..9, 9..18])).contains("did not pass within 10 s: down")
        );
        assert!(missed(&timing(8, true, &[1..9, 9..30])).contains("did not pass"));
    }

    #[test]
    fn a_short_or_harmless_fault_need_not_be_noticed() {
        assert_eq!(missed(&timing(4, true, &[])), "");
        let harmless = timing(8, false, &[]);
        assert_eq!(missed(&harmless), "");
        assert_eq!(harmless.summary(), "need not fail (not degraded), passes after 0.1 s");
    }

    #[test]
    fn the_worst_of_a_kind_takes_each_time_from_its_own_fault() {
        let all = [timing(8, true, &[3..5, 5..9]), timing(6, true, &[1..5, 5..12])];
        let worst = Timing::worst(all.iter());
        assert_eq!((worst.fail_ms, worst.pass_ms), (Some(3100.0), Some(6100.0)));
    }
}
