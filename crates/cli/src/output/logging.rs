//! Logging setup and status lines, on stderr.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};

use cribwork_server::{Config, record_log_event};
use cribwork_types::json::with_strings;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::args::LogStyle;
use crate::output::failure::Failure;

/// The target of JSON lines that no level filters out: status lines, panics and the final error. In the human format
/// these are plain text.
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
        record_log_event(event, || {
            let mut time = String::new();
            // Writing to a string cannot fail.
            let _ = SystemTime.format_time(&mut Writer::new(&mut time));
            time
        });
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

/// The filter for `level`: a level, or a list of directives such as `info,cribwork_client=debug`.
fn directives(level: &str) -> Result<String, String> {
    Ok(match Config::parse_log_level(level)?.as_str() {
        plain @ ("info" | "warn" | "error") => format!("{plain},{OPENRAFT_FILTER}"),
        filter => filter.to_owned(),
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
        .with_writer(std::io::stderr)
        .with_ansi(style == LogStyle::Human && std::io::stderr().is_terminal());
    let started = match style {
        LogStyle::Human => builder.finish().with(RecentLines).try_init(),
        LogStyle::Json => {
            let builder = builder.with_writer(|| JsonLines(std::io::stderr()));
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

/// Prints a status line, regardless of the log level.
pub(crate) fn status(line: &str) {
    match IS_JSON.load(Ordering::Relaxed) {
        true => tracing::info!(target: ALWAYS, "{line}"),
        false => eprintln!("{line}"),
    }
}

/// Logs the fatal error as a JSON line, starting logging first if necessary.
pub(crate) fn failure_as_json(failure: &Failure) {
    // The level is valid, so this cannot fail.
    let _ = start("off", LogStyle::Json);
    let Failure { code, message, hint, .. } = failure;
    tracing::error!(target: ALWAYS, code, hint, "{}", super::shorten::message(message));
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let backtrace = Backtrace::capture();
    let is_captured = backtrace.status() == BacktraceStatus::Captured;
    tracing::error!(
        target: ALWAYS,
        thread = std::thread::current().name(),
        backtrace = is_captured.then(|| backtrace.to_string()),
        "panicked at {location}: {}",
        panic.payload_as_str().unwrap_or("no message")
    );
}

#[cfg(test)]
mod tests {
    use super::*;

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
            ("cribwork_server,openraft", "cribwork_server,openraft"),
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

    /// The panic hook is global, so the test panics in a child process.
    #[test]
    fn a_panic_is_one_json_line() {
        const IS_CHILD: &str = "PANIC_AS_JSON";
        if std::env::var_os(IS_CHILD).is_some() {
            start("off", LogStyle::Json).unwrap();
            assert!(std::panic::catch_unwind(|| panic!("two\nlines")).is_err());
            return;
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["a_panic_is_one_json_line", "--nocapture"]);
        let ended = child.env(IS_CHILD, "1").env("RUST_BACKTRACE", "1").output().unwrap();
        let line: serde_json::Value = serde_json::from_slice(&ended.stderr).unwrap();
        let message = line["fields"]["message"].as_str().unwrap();
        assert!(message.contains("logging.rs") && message.ends_with("two\nlines"), "{line}");
        assert!(line["level"] == "ERROR" && line["fields"]["backtrace"].is_string(), "{line}");
    }
}
