//! Logging setup and status lines, on stderr.
//!
//! Every line goes through [`process_log`]. A command waits for its reader, and a node does not: see [`start_queue`].

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_server::{Config, process_log, record_log_event};
use cribwork_types::json::with_strings;
use serde_json::{Value, json};
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use super::stderr::LogOutput;
use crate::args::LogStyle;
use crate::output::failure::Failure;

/// The target of JSON lines that no level filters out: status lines, panics, notices of dropped lines and the final
/// error. In the human format these are plain text.
const ALWAYS: &str = "cribwork::process";

/// The openraft filter that is added to a plain log level. openraft logs every step of every group at `info`, and
/// everything that it will retry at `warn`. Its API also logs each error that it returns, including routine ones that
/// the caller handles, such as a call to a replica that was just removed. The only error of its heartbeat workers is
/// that a response has arrived after their instance was closed.
const OPENRAFT_FILTER: &str = "openraft=error,openraft::raft::=off,openraft::core::heartbeat=off";

/// Whether this process logs JSON.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Keeps the recent log lines for debug bundles.
struct RecentLines;

impl<S: Subscriber> Layer<S> for RecentLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        record_log_event(event, now);
    }
}

/// The time, as the log prints it.
fn now() -> String {
    let mut time = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// Passes on log lines, each of which arrives in one write. It never fails, because tracing would report a failure with
/// `eprintln!`, which panics.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        process_log::write(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Flushes the log's queue when the program returns or unwinds from `main`.
pub(crate) struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        process_log::flush();
    }
}

/// Adds the strings of large integers to JSON log lines, each of which arrives in one write.
struct JsonLines<W>(W);

impl<W: Write> Write for JsonLines<W> {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        self.0.write_all(with_strings(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

/// Released log targets below `cribwork_server`, and the crates that have them now.
const MOVED_TARGETS: [(&str, &str); 6] = [
    ("config", "config"),
    ("security", "security"),
    ("net", "net"),
    ("health", "health"),
    ("workers", "workers"),
    ("api::etcd", "etcdport"),
];

/// `filter`, after a copy of its directives for each target that has moved. Of two for one target, the later applies.
fn with_moved_targets(filter: &str) -> String {
    let mut released: Vec<_> = filter
        .split(',')
        .filter(|it| it.starts_with("cribwork_server"))
        .map(|it| it.split_at(it.find(['=', '[']).unwrap_or(it.len())))
        .collect();
    released.sort_by_key(|(target, _)| target.len());
    let copies = released.into_iter().flat_map(|(target, level)| {
        MOVED_TARGETS.iter().filter_map(move |(old, new)| {
            let old = format!("cribwork_server::{old}");
            let below = if old.starts_with(target) { "" } else { target.strip_prefix(&old)? };
            Some(format!("cribwork_{new}{below}{level},"))
        })
    });
    copies.chain([filter.to_owned()]).collect()
}

/// The filter for `level`: a level, or a list of directives such as `info,cribwork_client=debug`.
fn directives(level: &str) -> Result<String, String> {
    Ok(match Config::parse_log_level(level)?.as_str() {
        plain @ ("info" | "warn" | "error") => format!("{plain},{OPENRAFT_FILTER}"),
        filter => with_moved_targets(filter),
    })
}

/// Starts logging. Only the first call in a process has an effect.
pub(crate) fn start(level: &str, style: LogStyle) -> Result<(), Failure> {
    let filter = directives(level).and_then(|directives| {
        EnvFilter::try_new(format!("{directives},{ALWAYS}=info"))
            .map_err(|error| format!("{level:?} is not a valid log filter: {error}"))
    });
    let filter = filter.map_err(|why| {
        let hint =
            "use error, warn, info, debug, trace, or a filter such as info,cribwork_client=debug";
        Failure::usage(format!("{why} (--log-level, CRIBWORK_LOG_LEVEL)"), hint)
    })?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| Stderr)
        .with_ansi(style == LogStyle::Human && std::io::stderr().is_terminal());
    let started = match style {
        LogStyle::Human => builder.finish().with(RecentLines).try_init(),
        LogStyle::Json => {
            let builder = builder.with_writer(|| JsonLines(Stderr));
            builder.json().finish().with(RecentLines).try_init()
        }
    };
    match started {
        Ok(()) if style == LogStyle::Json => {
            IS_JSON.store(true, Ordering::Relaxed);
            std::panic::set_hook(Box::new(log_panic));
        }
        Ok(()) => {}
        Err(error) => tracing::debug!(%error, "logging is already initialised"),
    }
    Ok(())
}

/// Moves the writing of stderr to a thread, for a process that runs nodes. From then on, lines are dropped if the
/// reader does not keep up.
pub(crate) fn start_queue() -> Result<(), Failure> {
    let mut output = LogOutput::new(std::io::stderr(), dropped_notice);
    process_log::start(move |text, dropped| output.write(text, dropped))
        .map_err(|error| Failure::system("the log's thread", &error))?;
    // The default hook would wait for the reader.
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Prints a status line, regardless of the log level.
pub(crate) fn status(line: &str) {
    match IS_JSON.load(Ordering::Relaxed) {
        true => tracing::info!(target: ALWAYS, "{line}"),
        false => super::stderr_line(line),
    }
}

/// Logs the fatal error as a JSON line, starting logging first if necessary.
pub(crate) fn failure_as_json(failure: &Failure) {
    // The level is valid, so this cannot fail.
    let _ = start("off", LogStyle::Json);
    let Failure { code, message, hint, .. } = failure;
    tracing::error!(target: ALWAYS, code, hint, "{}", super::shorten::message(message));
}

/// A line in the form of tracing's JSON, for code that must not call tracing.
fn json_line(level: &str, fields: Value) -> String {
    let line = json!({ "timestamp": now(), "level": level, "fields": fields, "target": ALWAYS });
    format!("{line}\n")
}

fn dropped_notice(count: u64) -> String {
    let message = "dropped log lines, because stderr was stalled, closed or full";
    match IS_JSON.load(Ordering::Relaxed) {
        true => json_line("WARN", json!({ "message": message, "count": count })),
        false => format!("{}  WARN {ALWAYS}: {message} count={count}\n", now()),
    }
}

/// The panic hook. It bypasses tracing, whose locks the panicking thread may hold, and waits a moment for its line,
/// because an abort may follow.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let why = panic.payload_as_str().unwrap_or("no message");
    let message = format!("panicked at {location}: {why}");
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let backtrace =
        (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    process_log::write_now(if IS_JSON.load(Ordering::Relaxed) {
        let mut fields = json!({ "message": message });
        for (name, value) in [("thread", thread.name()), ("backtrace", backtrace.as_deref())] {
            if let Some(value) = value {
                fields[name] = value.into();
            }
        }
        json_line("ERROR", fields)
    } else {
        let thread = thread.name().unwrap_or("<unnamed>");
        format!("thread '{thread}' {message}\n{}", backtrace.unwrap_or_default())
    });
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Set in a child process. The queue and the panic hook are global, so their tests run in one.
    const IS_CHILD: &str = "LOGGING_TEST_CHILD";

    fn child(test: &str) -> Command {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args([test, "--nocapture"]).env(IS_CHILD, "1").env("RUST_BACKTRACE", "0");
        child
    }

    #[test]
    fn a_json_line_gets_the_strings_of_its_timestamps() {
        let mut lines = JsonLines(Vec::new());
        lines.write_all(b"{\"fields\":{\"start_ts\":7}}\n").unwrap();
        assert_eq!(lines.0, b"{\"fields\":{\"start_ts\":7,\"start_ts_str\":\"7\"}}\n");
    }

    #[test]
    fn only_plain_levels_are_completed() {
        for (level, filter) in [
            ("warn", "warn,openraft=error,openraft::raft::=off,openraft::core::heartbeat=off"),
            ("Warning", "warn,openraft=error,openraft::raft::=off,openraft::core::heartbeat=off"),
            (" INFO ", "info,openraft=error,openraft::raft::=off,openraft::core::heartbeat=off"),
            ("", "info,openraft=error,openraft::raft::=off,openraft::core::heartbeat=off"),
            ("debug", "debug"),
            ("info, openraft=info,", "info,openraft=info"),
            ("cribwork_kv,openraft", "cribwork_kv,openraft"),
            (
                "cribwork_server::api::etcd=debug,cribwork_server::api=warn",
                "cribwork_etcdport=warn,cribwork_etcdport=debug,cribwork_server::api::etcd=debug,cribwork_server::api=warn",
            ),
            ("cribwork_server::workers::gc", "cribwork_workers::gc,cribwork_server::workers::gc"),
        ] {
            assert_eq!(directives(level).as_deref(), Ok(filter));
            assert!(EnvFilter::try_new(filter).is_ok(), "{level}");
        }
    }

    #[test]
    fn recent_lines_omit_keys_status_lines_and_debug_output() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(RecentLines), || {
            tracing::warn!(target: "cribwork_kv", range = 7, key = "secret", "planted");
            tracing::debug!(target: "cribwork_kv", "planted secret");
            tracing::info!(target: ALWAYS, "planted secret");
        });
        let mut lines = cribwork_server::recent_log_lines();
        lines.retain(|line| line.contains("planted"));
        assert!(lines[0].contains("Z WARN cribwork_kv: planted range=7 key=<"), "{lines:?}");
        assert!(lines.len() == 1 && !lines[0].contains("secret"), "{lines:?}");
    }

    #[test]
    fn a_panic_is_one_json_line() {
        if std::env::var_os(IS_CHILD).is_some() {
            start("off", LogStyle::Json).unwrap();
            assert!(std::panic::catch_unwind(|| panic!("two\nlines")).is_err());
            return;
        }
        let ended = child("a_panic_is_one_json_line").env("RUST_BACKTRACE", "1").output().unwrap();
        let line: Value = serde_json::from_slice(&ended.stderr).unwrap();
        let message = line["fields"]["message"].as_str().unwrap();
        assert!(message.contains("logging.rs") && message.ends_with("two\nlines"), "{line}");
        assert!(line["level"] == "ERROR" && line["fields"]["backtrace"].is_string(), "{line}");
    }

    #[test]
    fn a_node_panics_and_exits_whether_or_not_its_log_is_read() {
        if std::env::var_os(IS_CHILD).is_some() {
            start("error", LogStyle::Human).unwrap();
            start_queue().unwrap();
            // It is more than a pipe holds.
            tracing::error!("{}", "x".repeat(2 << 20));
            assert!(std::panic::catch_unwind(|| panic!("planted")).is_err());
            tracing::error!("the last line");
            process_log::exit(70);
        }
        let mut child = child("a_node_panics_and_exits_whether_or_not_its_log_is_read");
        let read = child.output().unwrap();
        let log = String::from_utf8(read.stderr).unwrap();
        let lines: Vec<_> = log.lines().skip(1).collect();
        assert!(lines[0].contains("panicked at") && lines[0].ends_with("planted"), "{lines:?}");
        assert!(lines[1].ends_with("the last line") && read.status.code() == Some(70), "{lines:?}");

        child.stdout(Stdio::null()).stderr(Stdio::piped());
        for is_closed in [false, true] {
            let mut unread = child.spawn().unwrap();
            if is_closed {
                drop(unread.stderr.take());
            }
            assert_eq!(unread.wait().unwrap().code(), Some(70));
        }
    }
}
