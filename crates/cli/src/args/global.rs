//! The options that every command takes.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::parse;

/// How long a command may take if nobody says otherwise.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// `init` waits up to 30 s for all nodes before it writes anything.
pub(super) const INIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait until data has moved.
const MOVE_TIMEOUT: Duration = Duration::from_secs(300);

/// What every command takes.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// gRPC addresses of any nodes of the cluster
    #[arg(long, global = true, env = "CRIBWORK_ENDPOINTS", value_delimiter = ',')]
    #[arg(value_name = "HOST:PORT,...", default_value = "127.0.0.1:20160")]
    pub(crate) endpoints: Vec<String>,
    /// How long the command may wait, retries included [default: 10s; init: 60s; verify and what
    /// moves data: 5m]
    #[arg(long, global = true, value_parser = parse::duration)]
    pub(crate) timeout: Option<Duration>,
    /// How data is printed on stdout; json is one document on one line
    #[arg(long, global = true, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
    /// Least severe message on stderr: error, warn, info, debug, trace, or a filter such as
    /// info,cribwork_client=debug [default: warn, for start info]
    #[arg(long, global = true, env = "CRIBWORK_LOG_LEVEL", value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// Form of the messages on stderr [default: human]
    #[arg(long, global = true, env = "CRIBWORK_LOG_FORMAT", value_enum, value_name = "FORM")]
    pub(crate) log_format: Option<LogForm>,
}

impl Global {
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT)
    }

    /// For what takes as long as data takes to move.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogForm {
    Human,
    Json,
}
