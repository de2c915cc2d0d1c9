//! The audit log: one JSON object per line. Logins, refusals and range deletes that repeat are counted, so that a
//! client cannot quickly rotate older lines away.
//!
//! A call waits a bounded time for its line. If the line is late, a call that depends on it fails, and others run.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use cribwork_auth::audit::{AuditFailed, Auditor, Event, Identity, Outcome};
use cribwork_auth::{AuditedCall, Caller};
use cribwork_rpc::log_queue::{LONG_WAIT, SHORT_WAIT, Unwritten};
use cribwork_types::{Runtime, RuntimeExt, mutant};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;

use super::audit_file::{AuditWriter, STALLED};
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
/// Calls that sync the log at one time, so that a stalled disk leaves the rest of the blocking pool to reads.
const SYNCS_MAX: usize = 8;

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
    file: Option<AuditWriter>,
    syncs: Arc<Semaphore>,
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
        let metrics = AuthMetrics::default();
        let file = path.map(|path| AuditWriter::start(path, metrics.audit_failures.clone()));
        let syncs = Arc::new(Semaphore::new(SYNCS_MAX));
        let (auth_is_on, repeats, is_failing) = Default::default();
        Self { file, syncs, is_always_on, auth_is_on, repeats, is_failing, runtime, metrics }
    }

    pub(super) fn set_auth(&self, is_on: bool) {
        self.auth_is_on.store(is_on, Ordering::SeqCst);
    }

    fn is_active(&self) -> bool {
        self.is_always_on || self.auth_is_on.load(Ordering::SeqCst)
    }

    /// Opens a named file again, which shows at once whether its path is usable.
    pub(super) fn reopen(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        file.close();
        if self.is_always_on { file.open() } else { Ok(()) }
    }

    /// Records durably that `caller` starts a call. It waits on the blocking pool.
    pub(super) async fn start_call(
        self: Arc<Self>,
        caller: Caller,
        call: String,
        target: String,
    ) -> Result<AuditedCall, AuditFailed> {
        let (permit, runtime) = (self.syncs.clone().acquire_owned().await, self.runtime.clone());
        let start = move || -> Result<AuditedCall, AuditFailed> {
            let _permit = permit;
            let audited = AuditedCall::start(&caller, &call, &target)?;
            if let Err(failed) = self.sync() {
                audited.end(Outcome::Failed);
                return Err(failed);
            }
            Ok(audited)
        };
        runtime.blocking(start).await
    }

    /// Makes the written lines durable. It blocks.
    fn sync(&self) -> Result<(), AuditFailed> {
        let Some(file) = self.file.as_ref().filter(|_| self.is_active()) else { return Ok(()) };
        self.checked(file.sync().map_err(|error| {
            self.metrics.audit_failures.inc();
            error.to_string()
        }))
    }

    /// Logs the first of a series of failures.
    fn checked(&self, written: Result<(), String>) -> Result<(), AuditFailed> {
        let was_failing = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        written.map_err(|error| {
            if !was_failing {
                tracing::error!(%error, "cannot write the audit log; refusing calls that need operate or admin");
            }
            AuditFailed(error)
        })
    }

    /// Queues the line of `event`, and waits for it.
    fn write(&self, event: Event<'_>) -> Result<(), AuditFailed> {
        let (Some(file), Some(line)) = (&self.file, self.push(event, 1)) else { return Ok(()) };
        let is_needed = event.outcome == Outcome::Started;
        match file.queue.wait(line, if is_needed { LONG_WAIT } else { SHORT_WAIT }) {
            Ok(()) => self.checked(Ok(())),
            // The queue has counted it.
            Err(Unwritten::Dropped(why)) => self.checked(Err(why)),
            Err(Unwritten::Late) if !is_needed || mutant!("audit-line-assumed") => Ok(()),
            Err(Unwritten::Late) => {
                // The line may still be written, and alone it would say that the call has run.
                self.push(Event { outcome: Outcome::Failed, ..event }, 1);
                self.metrics.audit_failures.inc();
                self.checked(Err(STALLED.to_owned()))
            }
        }
    }

    /// Queues the line of `count` such events, and returns its number if there is a file.
    fn push(&self, event: Event<'_>, count: u64) -> Option<u64> {
        let Event { identity: Identity { user, serial, address }, call, target, outcome } = event;
        if outcome == Outcome::WouldRefuse {
            tracing::warn!(?user, call, why = target, count, "auth would refuse a call");
        }
        let file = self.file.as_ref()?;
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
        Some(file.queue.push(line.to_string()))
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

    /// Queues the counts whose period is over. With `all`, it queues every count and waits for the queue.
    pub(super) fn flush_repeats(&self, all: bool) {
        let now = self.runtime.now();
        let is_over =
            |_: &Repeated, (since, _): &mut (Duration, u64)| all || *since + REPEAT_PERIOD <= now;
        let over: Vec<_> = self.repeats.lock().extract_if(.., is_over).collect();
        for (event, (_, count)) in over {
            let count @ 1.. = count.saturating_sub(listed_max(event.outcome)) else { continue };
            let Repeated { user, serial, host, call, target, outcome } = event;
            let identity = &Identity { user, serial, address: host };
            self.push(Event { identity, call: &call, target: &target, outcome }, count);
        }
        if all && let Some(file) = &self.file {
            file.queue.flush(LONG_WAIT);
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
        if !may_repeat || self.count(event) { self.write(event) } else { Ok(()) }
    }

    fn count_throttled(&self) {
        self.metrics.throttled_calls.inc();
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;

    use cribwork_runtime::TokioRuntime;

    use super::*;

    /// Writes every count, however slow the machine is.
    fn flush(log: &AuditLog) {
        log.flush_repeats(true);
        log.file.as_ref().unwrap().queue.flush(Duration::from_secs(3600));
    }

    #[tokio::test]
    async fn a_stalled_log_refuses_only_the_calls_that_depend_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        let log = AuditLog::new(Some(pipe.clone()), None, runtime);
        let identity = &Identity::default();
        let record = |outcome| log.record(Event { identity, call: "call", target: "", outcome });
        // Opening a pipe blocks until it has a reader.
        log.reopen().unwrap();
        record(Outcome::Allowed).unwrap();
        assert!(record(Outcome::Started).is_err(), "a call ran before its audit line was written");
        assert_eq!(log.metrics.audit_failures.get(), 1);

        let reader = io::BufReader::new(std::fs::File::open(&pipe).unwrap());
        flush(&log);
        record(Outcome::Started).unwrap();
        let mut lines = reader.lines();
        for outcome in ["allowed", "started", "failed", "started"] {
            let line = lines.next().unwrap().unwrap();
            assert!(line.contains(&format!(r#""outcome":"{outcome}""#)), "{outcome}: {line}");
        }
    }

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
        flush(&log);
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
        flush(&log);
        let deletes =
            &std::fs::read_to_string(dir.path().join(DEFAULT_NAME)).unwrap()[text.len()..];
        assert_eq!(deletes.lines().count() as u64, DELETES_LISTED_MAX + 1);
        assert!(deletes.contains(&format!("\"count\":{}", 1000 - DELETES_LISTED_MAX)));
    }
}
