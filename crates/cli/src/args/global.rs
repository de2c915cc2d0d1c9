//! The options that every command takes.

use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches, ValueEnum};
use cribwork_server::{Config, LogFormat};

use crate::args::{Certificates, keyspace, parse};

/// The default of `--timeout`.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The default for `init`, which waits up to 30 s for all nodes before it writes anything.
pub(super) const INIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The default for commands that wait for data to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(300);

/// The parsed global options.
#[derive(Clone, Debug)]
pub(crate) struct Global {
    /// `HOST:PORT` addresses. Not empty, unless `endpoints_error` is set.
    pub(crate) endpoints: Vec<String>,
    /// Why the endpoints could not be parsed. Only commands that use them fail with this error.
    pub(crate) endpoints_error: Option<String>,
    /// The endpoints come from the flag or the environment, and not from the default.
    pub(crate) names_endpoints: bool,
    pub(crate) keyspace: Option<String>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) output: Format,
    pub(crate) log_level: Option<String>,
    pub(crate) log_format: Option<LogStyle>,
    pub(crate) certificates: Certificates,
}

// `Global` as clap parses it. Here `endpoints` holds one comma-separated list for each use of the flag.
#[derive(Args)]
#[command(next_help_heading = "Global options")]
struct Flags {
    /// gRPC addresses of one or more nodes of the cluster
    #[arg(long, global = true, env = parse::variable("CRIBWORK_ENDPOINTS"))]
    #[arg(value_name = "HOST:PORT,...", default_value = "127.0.0.1:20160")]
    endpoints: Vec<String>,
    /// Work on the keys of this API V2 keyspace [default: none, which selects the keys of API V1]
    #[arg(long, global = true, value_name = "NAME", value_parser = keyspace::parse_name)]
    keyspace: Option<String>,
    /// Deadline for the command, including retries [default: 10s; init: 60s; verify and commands that move data: 5m]
    #[arg(long, global = true, value_parser = parse::duration)]
    timeout: Option<Duration>,
    /// Output format on stdout; json prints one document on one line
    #[arg(long, global = true, value_enum, ignore_case = true, default_value_t = Format::Table)]
    output: Format,
    /// Log level on stderr: error, warn, info, debug, trace, or a filter such as info,cribwork_client=debug [default:
    /// warn; start and dev: info]
    #[arg(long, global = true, env = parse::variable("CRIBWORK_LOG_LEVEL"), value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format on stderr: human or json [default: human]
    #[arg(long, global = true, env = parse::variable("CRIBWORK_LOG_FORMAT"), value_name = "FORM")]
    log_format: Option<LogFormat>,
    #[command(flatten)]
    certificates: Certificates,
}

/// Parses one value of `--endpoints`.
fn addresses(text: &str, tls: bool) -> Result<Vec<String>, String> {
    let text = if tls { text.replace("https://", "http://") } else { text.to_owned() };
    match Config::parse_endpoints(&text) {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        Ok(_) => Err("the address list is empty (--endpoints, CRIBWORK_ENDPOINTS)".to_owned()),
        Err(why) => Err(format!("{why} (--endpoints, CRIBWORK_ENDPOINTS)")),
    }
}

impl Args for Global {
    fn augment_args(command: clap::Command) -> clap::Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for Global {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Flags { endpoints, keyspace, timeout, output, log_level, log_format, certificates } =
            Flags::from_arg_matches(matches)?;
        let lists: Result<Vec<_>, _> =
            endpoints.iter().map(|list| addresses(list, certificates.are_given())).collect();
        let endpoints_error = lists.as_ref().err().cloned();
        let endpoints = lists.unwrap_or_default().concat();
        let log_level = log_level.filter(|level| !level.trim().is_empty());
        Ok(Self {
            endpoints,
            endpoints_error,
            keyspace,
            names_endpoints: matches.value_source("endpoints") != Some(ValueSource::DefaultValue),
            timeout,
            output,
            log_level,
            log_format: log_format.map(Into::into),
            certificates,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Global {
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }

    /// The timeout of a command that waits for data to move.
    pub(crate) fn move_timeout(&self) -> Duration {
        self.timeout.unwrap_or(MOVE_TIMEOUT)
    }

    pub(crate) fn init_timeout(&self) -> Duration {
        self.timeout.unwrap_or(INIT_TIMEOUT)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogStyle {
    Human,
    Json,
}

impl From<LogFormat> for LogStyle {
    fn from(format: LogFormat) -> Self {
        match format {
            LogFormat::Text => Self::Human,
            LogFormat::Json => Self::Json,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::Cli;

    fn global(flags: &[&str]) -> Result<Global, String> {
        let words = ["cribwork", "ranges"].iter().chain(flags);
        Cli::try_parse_from(words).map(|cli| cli.global).map_err(|error| error.to_string())
    }

    #[test]
    fn endpoints_are_lists_that_may_be_repeated() {
        let flags = ["--endpoints", "http://a:1/, b:2,", "--endpoints", "c:3"];
        assert_eq!(global(&flags).unwrap().endpoints, ["a:1", "b:2", "c:3"]);
        for invalid in ["", ",", "a:1,20160", "https://a:1"] {
            let error = global(&["--endpoints", invalid]).unwrap().endpoints_error.unwrap();
            assert!(error.contains("CRIBWORK_ENDPOINTS"), "{error}");
        }
    }

    #[test]
    fn the_log_format_accepts_config_file_names() {
        for (name, form) in [("text", LogStyle::Human), ("JSON", LogStyle::Json)] {
            assert_eq!(global(&["--log-format", name]).unwrap().log_format, Some(form));
        }
    }
}
