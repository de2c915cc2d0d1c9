//! The audit log: one JSON object per line. Logins, refusals and range deletes that repeat are counted, so that a
//! client cannot quickly rotate older lines away.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use cribwork_auth::audit::{AuditFailed, Auditor, Event, Identity, Outcome};
use cribwork_types::Runtime;
use parking_lot::Mutex;
use serde_json::json;

use super::audit_file::{AuditFile, FILE_BYTES_MAX};
use super::metrics::AuthMetrics;

/// The log's name in the data directory.
const DEFAULT_NAME: &str = "audit.log";
/// Repeats of an event within this time become one line.
const REPEAT_PERIOD: Duration = Duration::from_secs(10);
/// Events whose repeats are counted at one time. Further ones are counted without their callers.
const REPEATED_MAX: usize = 1024;
/// Range deletes of one client that get a line of their own in each period.
const DELETES_LISTED_MAX: u64 = 64;
/// A longer target is cut.
const TARGET_CHARS_MAX: usize = 1024;

/// An event without its time, and without the client's port.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Repeated {
    user: String,
    serial: String,
    host: String,
    call: String,
    target: String,
    outcome: Outcome,
}

/// How many events of one kind get a line of their own in each period.
fn listed_max(outcome: Outcome) -> u64 {
    if outcome == Outcome::Deleting { DELETES_LISTED_MAX } else { 1 }
}

/// Writes a node's audit log.
pub(super) struct AuditLog {
    file: Option<Mutex<AuditFile>>,
    /// The file was named, so it is written even while `auth` is off.
    is_always_on: bool,
    auth_is_on: AtomicBool,
    /// When each recent event first happened, and how often it has happened since then.
    repeats: Mutex<BTreeMap<Repeated, (Duration, u64)>>,
    /// The last write failed, which has been logged.
    is_failing: AtomicBool,
    runtime: Arc<dyn Runtime>,
    pub(super) metrics: AuthMetrics,
}

impl AuditLog {
    /// A log at `named`, or else in `data_dir`. With neither, it only counts.
    pub(super) fn new(
        named: Option<PathBuf>,
        data_dir: Option<&Path>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        let is_always_on = named.is_some();
        let path = named.or(data_dir.map(|dir| dir.join(DEFAULT_NAME)));
        let file = path.map(|path| Mutex::new(AuditFile::new(path, FILE_BYTES_MAX)));
        let (auth_is_on, repeats, is_failing, metrics) = Default::default();
        Self { file, is_always_on, auth_is_on, repeats, is_failing, runtime, metrics }
    }

    pub(super) fn set_auth(&self, is_on: bool) {
        self.auth_is_on.store(is_on, Ordering::SeqCst);
    }

    fn is_active(&self) -> bool {
        self.is_always_on || self.auth_is_on.load(Ordering::SeqCst)
    }

    /// Opens a named file again, which shows at once whether its path is usable.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let Some(mut file) = self.file.as_ref().map(Mutex::lock) else { return Ok(()) };
        file.close();
        if self.is_always_on { file.open().map(drop) } else { Ok(()) }
    }

    /// Makes the lines so far durable. It blocks.
    pub(super) fn sync(&self) -> Result<(), AuditFailed> {
        let Some(file) = self.file.as_ref().filter(|_| self.is_active()) else { return Ok(()) };
        let opened = file.lock().open();
        self.checked(opened.and_then(|file| match file.metadata()?.is_file() {
            true => file.sync_data(),
            false => Ok(()),
        }))
    }

    fn checked(&self, written: io::Result<()>) -> Result<(), AuditFailed> {
        let was_failing = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        written.map_err(|error| {
            self.metrics.audit_failures.inc();
            if !was_failing {
                tracing::error!(%error, "cannot write the audit log; refusing calls that need operate or admin");
            }
            AuditFailed(error.to_string())
        })
    }

    fn write(&self, event: Event<'_>, count: u64) -> Result<(), AuditFailed> {
        let Event { identity: Identity { user, serial, address }, call, target, outcome } = event;
        if outcome == Outcome::WouldRefuse {
            tracing::warn!(?user, call, why = target, count, "auth would refuse a call");
        }
        let Some(file) = &self.file else { return Ok(()) };
        let time = UNIX_EPOCH + Duration::from_millis(self.runtime.wall_ms());
        let line = json!({
            "time": humantime::format_rfc3339_millis(time).to_string(),
            "user": user,
            "serial": serial,
            "address": address,
            "call": call,
            "target": target.chars().take(TARGET_CHARS_MAX).collect::<String>(),
            "outcome": outcome.name(),
            "count": count,
        });
        let written = file.lock().append(&line.to_string());
        self.checked(written)
    }

    /// Counts `event`, and returns true if it is to be written at once.
    fn count(&self, event: Event<'_>) -> bool {
        let Event { identity: Identity { user, serial, address }, call, target, outcome } = event;
        let host = address.rsplit_once(':').map_or(&address[..], |(host, _)| host).to_owned();
        let target = if outcome == Outcome::Deleting { "" } else { target }.to_owned();
        let (user, serial, call) = (user.clone(), serial.clone(), call.to_owned());
        let mut key = Repeated { user, serial, host, call, target, outcome };
        let mut repeats = self.repeats.lock();
        if repeats.len() >= REPEATED_MAX && !repeats.contains_key(&key) {
            (key.user, key.serial, key.host) = Default::default();
        }
        let (_, count) = repeats.entry(key).or_insert((self.runtime.now(), 0));
        *count += 1;
        *count <= listed_max(outcome)
    }

    /// Writes the counts whose period is over, or with `all` every count.
    pub(super) fn flush_repeats(&self, all: bool) {
        let now = self.runtime.now();
        let is_over =
            |_: &Repeated, (since, _): &mut (Duration, u64)| all || *since + REPEAT_PERIOD <= now;
        let over: Vec<_> = self.repeats.lock().extract_if(.., is_over).collect();
        for (event, (_, count)) in over {
            let count @ 1.. = count.saturating_sub(listed_max(event.outcome)) else { continue };
            let Repeated { user, serial, host, call, target, outcome } = event;
            let identity = &Identity { user, serial, address: host };
            // A failure is logged and counted.
            _ = self.write(Event { identity, call: &call, target: &target, outcome }, count);
        }
    }
}

impl Auditor for AuditLog {
    fn record(&self, event: Event<'_>) -> Result<(), AuditFailed> {
        if !self.is_active() {
            return Ok(());
        }
        let is_refusal = matches!(event.outcome, Outcome::Refused | Outcome::WouldRefuse);
        if is_refusal {
            self.metrics.refused_calls.inc();
        }
        let may_repeat =
            is_refusal || matches!(event.outcome, Outcome::Allowed | Outcome::Deleting);
        if !may_repeat || self.count(event) { self.write(event, 1) } else { Ok(()) }
    }

    fn count_throttled(&self) {
        self.metrics.throttled_calls.inc();
    }
}

#[cfg(test)]
mod tests {
    use cribwork_runtime::TokioRuntime;

    use super::*;

    #[tokio::test]
    async fn every_refusal_is_counted_in_a_bounded_number_of_lines() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        let log = AuditLog::new(None, Some(dir.path()), runtime);
        let refuse = |host: usize, port: usize| {
            let identity = &Identity { address: format!("{host}:{port}"), ..Identity::default() };
            log.record(Event { identity, call: "raw_put", target: "\n", outcome: Outcome::Refused })
        };
        refuse(0, 0).unwrap();
        assert!(!dir.path().join(DEFAULT_NAME).exists(), "auth is off");
        log.set_auth(true);
        (0..100).for_each(|port| refuse(0, port).unwrap());
        (1..3 * REPEATED_MAX).for_each(|host| refuse(host, 0).unwrap());
        log.flush_repeats(true);
        let text = std::fs::read_to_string(dir.path().join(DEFAULT_NAME)).unwrap();
        let count =
            |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["count"].as_u64();
        assert_eq!(
            text.lines().map(count).sum::<Option<u64>>(),
            Some(99 + 3 * REPEATED_MAX as u64)
        );
        assert_eq!(text.lines().count(), REPEATED_MAX + 3);

        for target in (0..1000).map(|key| key.to_string()) {
            let (identity, outcome) = (&Identity::default(), Outcome::Deleting);
            log.record(Event { identity, call: "raw_delete_range", target: &target, outcome })
                .unwrap();
        }
        log.flush_repeats(true);
        let deletes =
            &std::fs::read_to_string(dir.path().join(DEFAULT_NAME)).unwrap()[text.len()..];
        assert_eq!(deletes.lines().count() as u64, DELETES_LISTED_MAX + 1);
        assert!(deletes.contains(&format!("\"count\":{}", 1000 - DELETES_LISTED_MAX)));
    }
}
