//! What the program says about itself, on stderr.

use std::io::IsTerminal;

use tracing_subscriber::EnvFilter;

use crate::args::LogForm;
use crate::failure::Failure;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Modules that log and whose name is one word, like a misspelt level.
const MODULES: [&str; 7] = ["cribwork", "openraft", "tonic", "tower", "hyper", "h2", "axum"];

/// The filter for `level`: a level, or a list of directives such as `info,cribwork_client=debug`.
///
/// A plain level means our own messages: the consensus library reports every step of every group at `info`, and at `warn`
/// whatever it will try again.
fn directives(level: &str) -> Result<String, String> {
    let mut all = Vec::new();
    for directive in level.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let lower = directive.to_ascii_lowercase();
        // A filter takes any other word for the name of a module, and would log nothing.
        let is_filter = directive.contains(['=', '[', ':', '_']) || directive.parse::<u8>().is_ok();
        all.push(match lower.as_str() {
            "warning" => "warn".to_owned(),
            known if LEVELS.contains(&known) => lower,
            _ if is_filter || MODULES.contains(&directive) => directive.to_owned(),
            _ => return Err(format!("{directive:?} is no level")),
        });
    }
    Ok(match all.join(",").as_str() {
        "" => "info,openraft=error".to_owned(),
        plain @ ("info" | "warn") => format!("{plain},openraft=error"),
        filter => filter.to_owned(),
    })
}

/// Begins to log; once a process.
pub(crate) fn start(level: &str, form: LogForm) -> Result<(), Failure> {
    let filter =
        directives(level).and_then(|it| EnvFilter::try_new(it).map_err(|error| error.to_string()));
    let filter = filter.map_err(|error| {
        let hint =
            "use error, warn, info, debug, trace, or a filter such as info,cribwork_client=debug";
        Failure::usage(format!("--log-level {level}: {error}"), hint)
    })?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal());
    let started = match form {
        LogForm::Human => builder.try_init(),
        LogForm::Json => builder.json().try_init(),
    };
    if let Err(error) = started {
        // Only in tests, which share a process: somebody else logs already.
        tracing::debug!(%error, "logging is on already");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_levels_are_completed() {
        for (level, filter) in [
            ("warn", "warn,openraft=error"),
            ("Warning", "warn,openraft=error"),
            (" INFO ", "info,openraft=error"),
            ("", "info,openraft=error"),
            ("debug", "debug"),
            ("info, openraft=info,", "info,openraft=info"),
            ("cribwork_server,openraft", "cribwork_server,openraft"),
        ] {
            assert_eq!(directives(level).as_deref(), Ok(filter));
            assert!(EnvFilter::try_new(filter).is_ok(), "{level}");
        }
    }

    #[test]
    fn a_misspelt_level_is_refused() {
        for level in ["verbose", "infoo", "eror,openraft=info"] {
            assert!(directives(level).unwrap_err().contains("is no level"), "{level}");
        }
    }
}
