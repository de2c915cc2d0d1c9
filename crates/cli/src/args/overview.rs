//! The help of the program itself, which groups the commands by task, and the commands' second spellings.

use std::ffi::OsString;
use std::fmt::Write;

use clap::Command;

/// Every command, under its heading.
const GROUPS: [(&str, &str); 9] = [
    ("Basic", "dev txn kv feed demo console"),
    ("Cluster", "start init status health config version"),
    ("Node", "nodes node-config can-stop drain decommission"),
    ("Range", "ranges range split merge scatter transfer-leader move-replica rule explain"),
    ("Backup", "backup restore"),
    ("Data", "etcd tikv keyspace timestamp"),
    ("Security", "cert user role whoami rotate-key"),
    ("Diagnostic", "top verify debug store workload"),
    ("Shell", "completion man"),
];

/// Spellings in the form of the other commands, a noun and a verb, and the commands that they stand for.
const ALIASES: [(&str, &str); 16] = [
    ("node list", "nodes"),
    ("node config", "node-config"),
    ("node can-stop", "can-stop"),
    ("node drain", "drain"),
    ("node decommission", "decommission"),
    ("range list", "ranges"),
    ("range show", "range"),
    ("range split", "split"),
    ("range merge", "merge"),
    ("range scatter", "scatter"),
    ("range transfer-leader", "transfer-leader"),
    ("range move-replica", "move-replica"),
    ("backup restore", "restore"),
    ("config list", "config get"),
    ("feed list", "feed cursors"),
    ("feed delete", "feed delete-cursor"),
];

const SHORT_HELP: &str = "\
Examples:
  cribwork dev                       run a cluster of one node, and leave it running
  cribwork txn put greeting hello && cribwork txn get greeting

`cribwork COMMAND --help` explains a command. `cribwork --help` describes all commands and options.";

/// Replaces an alias with its command. Only the global options may come before it.
pub(super) fn expand_alias(root: &Command, words: &mut Vec<OsString>) {
    let takes_value = |name: &str| {
        root.get_arguments().any(|it| it.get_long() == Some(name) && it.get_action().takes_values())
    };
    let mut at = 1;
    while let Some(name) = words.get(at).and_then(|it| it.to_str()?.strip_prefix("--")) {
        at += 1 + usize::from(takes_value(name));
    }
    let Some(typed) = words.get(at..at + 2) else { return };
    if let Some((_, command)) = ALIASES.iter().find(|(alias, _)| typed.iter().eq(alias.split(' ')))
    {
        words.splice(at..at + 2, command.split(' ').map(OsString::from));
    }
}

/// `root` with grouped commands in its help. Unless `is_full`, that fits on one screen.
pub(super) fn grouped(root: Command, is_full: bool) -> Command {
    let style = *root.get_styles().get_header();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (index, (title, names)) in GROUPS.into_iter().enumerate() {
        let _ = if is_full || index == 0 {
            write!(text, "\n{style}{title} commands:{style:#}\n{}", described(&root, names))
        } else {
            let heading = if index == 1 {
                format!("\n{style}More commands:{style:#}\n")
            } else {
                String::new()
            };
            writeln!(text, "{heading}  {:<12}{}", format!("{title}:"), names.replace(' ', ", "))
        };
    }
    if !is_full {
        return root.help_template(format!("{text}\n{SHORT_HELP}"));
    }
    let options = root.clone().mut_subcommands(|it| it.hide(true)).disable_help_subcommand(true);
    let options = options.help_template("{all-args}").render_help();
    let _ = write!(text, "\n{}\n{style}Aliases:{style:#}\n", options.ansi());
    for (alias, command) in ALIASES {
        let _ = writeln!(text, "  cribwork {alias:<22} = cribwork {command}");
    }
    root.help_template(format!("{}{{after-help}}", text.trim_end()))
}

/// The commands with these names and their summaries, as clap lays them out.
fn described(root: &Command, names: &'static str) -> String {
    let summary = |name| {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        Command::new(name).about(about.cloned().unwrap_or_default())
    };
    let list =
        Command::new("").subcommands(names.split(' ').map(summary)).disable_help_subcommand(true);
    // The heading keeps clap from trimming the first line.
    let text = list.help_template("-\n{subcommands}").render_help().ansi().to_string();
    text.trim_start_matches("-\n").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::help::{command, parse};

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        let root = command();
        let mut all: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn the_short_help_fits_a_screen_and_the_long_one_has_everything() {
        let help = |line| parse(words(line)).unwrap_err().to_string();
        let (short, long) = (help("cribwork -h"), help("cribwork --help"));
        assert!(short.lines().count() <= 50, "{short}");
        assert_eq!((help("cribwork"), help("cribwork help")), (short.clone(), long.clone()));
        for name in command().get_subcommands().map(Command::get_name) {
            assert!(short.contains(name) && long.contains(&format!("\n  {name}  ")), "{name}");
        }
        assert!(long.contains("--tls-key") && long.contains("Exit status"), "{long}");
    }

    #[test]
    fn an_alias_counts_only_in_the_place_of_the_command() {
        let expanded = |line: &str| {
            let mut words = words(line);
            expand_alias(&command(), &mut words);
            words
        };
        assert_eq!(
            expanded("c --output json --timeout=1s node list"),
            words("c --output json --timeout=1s nodes")
        );
        for line in ["c kv put node list", "c --user node list", "c range 7", "c node", "c --user"]
        {
            assert_eq!(expanded(line), words(line));
        }
        for (alias, name) in ALIASES {
            let help = parse(words(&format!("cribwork {alias} -h"))).unwrap_err().to_string();
            assert!(help.contains(&format!("Usage: cribwork {name} ")), "{alias}: {help}");
        }
    }
}
