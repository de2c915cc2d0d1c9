//! Paths that no shell has expanded, as in `--flag=~/x`, a service file or the configuration file.
//!
//! A path that exists as it is written always means itself, because an earlier release may have stored data there.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use clap::Command;
use clap::builder::{PathBufValueParser, TypedValueParser};

/// Applies [`resolve`] to every argument that is a path.
pub(super) fn resolve_all(command: Command) -> Command {
    let command =
        command.mut_args(|arg| match arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            true => {
                let hint = arg.get_value_hint();
                arg.value_parser(PathBufValueParser::new().try_map(resolve)).value_hint(hint)
            }
            false => arg,
        });
    command.mut_subcommands(resolve_all)
}

/// Expands `~`, and refuses what would become a local file by mistake.
pub(crate) fn resolve(path: PathBuf) -> Result<PathBuf, String> {
    match path.symlink_metadata() {
        Ok(_) => Ok(path),
        Err(_) => expand(path, std::env::home_dir().as_deref()),
    }
}

/// As [`resolve`], for the location of backups. `cribwork-backup` checks the URLs.
pub(super) fn location(text: &str) -> Result<String, String> {
    if text.split_once(":/").is_some_and(|(scheme, _)| !scheme.contains(['@', '/'])) {
        return Ok(text.to_owned());
    }
    let path = resolve(text.into())?;
    // `host:directory` is how scp, rsync and rclone name another machine. A time of day has a digit before its colon.
    let host = text.split_once(':').map(|(host, _)| host).filter(|it| !it.contains('/'));
    let is_time = |host: &str| {
        host.ends_with(|c: char| c.is_ascii_digit())
            && text[host.len() + 1..].starts_with(|c: char| c.is_ascii_digit())
    };
    if host.is_some_and(|host| !is_time(host)) && !path.exists() {
        return Err(format!(
            "{REMOTE}, or use a URL that starts with s3://, gs:// or az://; {LITERAL}"
        ));
    }
    path.into_os_string().into_string().map_err(|_| "the home directory is not UTF-8".to_owned())
}

const REMOTE: &str = "it names another machine: mount that directory here";
const LITERAL: &str = "if you mean a local path of this name, put ./ before it";

fn expand(path: PathBuf, home: Option<&Path>) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    let first = text.split('/').next().unwrap_or_default();
    let why = match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) => return Ok(home.join(rest)),
        _ if first.starts_with('~') => "that home directory is not known: write the whole path",
        _ if first.starts_with('$') => "its variable is not expanded: write the whole path",
        _ if text[first.len()..].starts_with("//") && first.ends_with(':') => "it is a URL",
        _ if first.split_once('@').is_some_and(|(_, host)| host.contains(':')) => REMOTE,
        _ if first.starts_with(r"\\") => REMOTE,
        _ => return Ok(path),
    };
    Err(format!("{first:?} does not start a local path, because {why}; {LITERAL}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_expanded_kept_or_refused() {
        let expanded = |text: &str| expand(text.into(), Some("/home/me".as_ref()));
        assert_eq!(expanded("~/bk"), Ok("/home/me/bk".into()));
        for text in ["-", "bk", "./~/bk", "/a/me@host:bk", "a~", "me@example.org.crt", "at-12:30"] {
            assert_eq!(expanded(text), Ok(text.into()));
        }
        for text in ["~you/bk", "$HOME/bk", "s3://bk", "me@host:bk", "me@host:/bk", r"\\nas\bk"] {
            assert!(expanded(text).is_err_and(|why| why.contains("./")), "{text}");
        }
    }

    #[test]
    fn a_location_is_no_other_machine() {
        for text in ["s3://b/p", "file:///bk", "./nas:bk", "2030-01-31T12:00:00"] {
            assert_eq!(location(text).as_deref(), Ok(text));
        }
        for text in ["nas:bk", "nas1:bk/x", "10.0.0.1:bk", "me@host:/bk"] {
            assert!(location(text).is_err_and(|why| why.contains("another machine")), "{text}");
        }
    }
}
