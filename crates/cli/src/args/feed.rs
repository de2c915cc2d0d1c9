//! The arguments of `feed`.

use std::time::Duration;

use clap::{Args, Subcommand};
use cribwork_types::{ClusterId, Timestamp};

use crate::args::time::{self, Time};
use crate::args::{Consent, Keys, parse};

const UNIX_SECONDS_DIGITS: usize = 10;

pub(super) const FEED_HELP: &str = "\
A feed has every committed put and deletion of transactional keys, in commit order. Raw keys have no history, and so no
feed.

Examples:
  cribwork feed follow --prefix user/
  cribwork feed follow --after 462872921866502146@7215489036172940513.3390417785126094211 --output json
  cribwork feed follow --cursor indexer --prefix user/ --output json
  cribwork feed status --prefix user/";

const FOLLOW_HELP: &str = "\
Prints one line for each change, and checkpoint lines between transactions. A checkpoint means
that all changes up to its timestamp have been printed. To resume, discard the changes after the
last checkpoint and pass its position to --after. A position is CHECKPOINT@CLUSTER.HISTORY, which
JSON has in `history_position`. Any other cluster refuses it, including a clone of this one, or one
that was restored from its backup. A clone may accept a position without .HISTORY.

Without `--output json`, a line has tab-separated fields: a timestamp, followed by `put KEY
VALUE`, `delete KEY` or `checkpoint TIME POSITION`.

With --cursor, the cluster stores the last printed checkpoint about once a second, and holds back garbage collection
there. After a crash, the changes since the stored checkpoint are printed again.

TIME is a timestamp, or a time such as 2030-01-31T12:00:00Z or '5m ago'. The command retries through outages, and runs
until --until, SIGINT, SIGTERM or a closed pipe. --timeout applies to each request.";

/// Subcommands of `feed`.
#[derive(Debug, Subcommand)]
pub(crate) enum Feed {
    /// Print changes as they are committed
    #[command(after_help = FOLLOW_HELP)]
    Follow(Follow),
    /// Show which transaction or ranges are delaying a feed
    Status {
        #[command(flatten)]
        keys: Keys,
    },
    /// List the cursors with their lag
    Cursors,
    /// Delete a cursor, so that it no longer holds back garbage collection
    DeleteCursor {
        /// Name of the cursor, as listed by `cribwork feed cursors`
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Follow {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Start after this position, timestamp or time; an existing cursor keeps its position [default: now]
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = start)]
    pub(crate) after: Option<Start>,
    /// Print the changes up to and including this timestamp or time, then its checkpoint, and exit
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::parse)]
    pub(crate) until: Option<Time>,
    /// Resume at this cursor, or create it. Its previous consumer can no longer advance it. A name
    /// has up to 128 ASCII letters, digits or . _ / -
    #[arg(long, value_name = "NAME")]
    pub(crate) cursor: Option<String>,
    /// How far the cursor may lag and still hold back garbage collection [default for a new cursor: 24h]
    #[arg(long, value_name = "DURATION", requires = "cursor", value_parser = parse::duration)]
    pub(crate) max_lag: Option<Duration>,
    /// Discard the cursor's position and spans, and create it again. After a restore, a new cursor
    /// needs either this or --after
    #[arg(long, requires = "cursor")]
    pub(crate) reset: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    // Parsed only so that the error can explain why there is no such feed.
    #[arg(long, hide = true)]
    pub(crate) raw: bool,
}

/// Where a feed starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) time: Time,
    /// The cluster that issued the timestamp, if the consumer has stored it.
    pub(crate) cluster: Option<ClusterId>,
    /// The id of that cluster's history; 0 if the consumer has not stored it.
    pub(crate) history_id: u64,
}

/// Parses `CHECKPOINT@CLUSTER` with an optional `.HISTORY`, or a time.
fn start(text: &str) -> Result<Start, String> {
    // `@1896091200` is a Unix time, but `@CLUSTER` is a position from a script that has lost its checkpoint.
    let is_position = |(ts, rest): &(&str, &str)| {
        !ts.is_empty() || rest.find('.').unwrap_or(rest.len()) != UNIX_SECONDS_DIGITS
    };
    let Some((ts, origin)) = text.trim_matches('"').split_once('@').filter(is_position) else {
        return Ok(Start { time: time::parse(text)?, cluster: None, history_id: 0 });
    };
    let (cluster, history) = origin.split_once('.').unwrap_or((origin, "0"));
    match (ts.parse(), cluster.parse(), history.parse()) {
        (Ok(ts), Ok(id @ 1..), Ok(history_id)) => Ok(Start {
            time: Time::Timestamp(Timestamp(ts)),
            cluster: Some(ClusterId(id)),
            history_id,
        }),
        _ => {
            Err("expected CHECKPOINT@CLUSTER[.HISTORY], as in the position of a checkpoint"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_a_time_or_a_checkpoint_with_its_cluster() {
        let at = |cluster, history_id| {
            Ok(Start { time: Time::Timestamp(Timestamp(7)), cluster, history_id })
        };
        assert_eq!(start("7"), at(None, 0));
        assert_eq!(start("7@18446744073709551615"), at(Some(ClusterId(u64::MAX)), 0));
        assert_eq!(start("7@8.18446744073709551615"), at(Some(ClusterId(8)), u64::MAX));
        for text in [
            "7@",
            "@7",
            "@7215489036172940513",
            "7@0",
            "7@8@9",
            "4.6e17@8",
            "7@8.",
            "7@.9",
            "7@8.9.1",
        ] {
            assert!(start(text).unwrap_err().contains("CHECKPOINT@CLUSTER"), "{text}");
        }
    }
}
