//! Reflows the help text, so that clap can wrap it to the width of the terminal.

use std::ffi::OsString;

use clap::error::ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand};
use clap::{ArgMatches, Command, CommandFactory};

use crate::args::{Cli, overview, path};

/// The clap command, with each paragraph of help text on one line.
pub(crate) fn command() -> Command {
    reflow(path::resolve_all(Cli::command()))
}

/// Parses a command line. The first word is the program's name.
pub(crate) fn parse(mut words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let root = command();
    overview::expand_alias(&root, &mut words);
    root.try_get_matches_from(&words).or_else(|error| match error.kind() {
        // Laying out the groups would slow down every other command.
        DisplayHelp | DisplayHelpOnMissingArgumentOrSubcommand => {
            let is_full = words.iter().any(|word| word == "--help" || word == "help");
            overview::grouped(command(), is_full).try_get_matches_from(&words)
        }
        _ => Err(error),
    })
}

fn reflow(command: Command) -> Command {
    let command = match command.get_after_help().map(ToString::to_string) {
        Some(text) => command.after_help(join_lines(&text)),
        None => command,
    };
    command.mut_subcommands(reflow)
}

/// Puts each paragraph on one line. Indented lines, such as examples, stay as they are.
fn join_lines(text: &str) -> String {
    let is_prose = |line: &str| line.starts_with(|first: char| !first.is_whitespace());
    let (mut joined, mut previous) = (String::new(), None);
    for line in text.lines() {
        if let Some(previous) = previous {
            joined.push(if is_prose(previous) && is_prose(line) { ' ' } else { '\n' });
        }
        joined.push_str(line);
        previous = Some(line);
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraphs_are_joined_and_examples_are_not() {
        let text = "One\ntwo.\n\nExamples:\n  a\n  b\nEnd\n--of it";
        assert_eq!(join_lines(text), "One two.\n\nExamples:\n  a\n  b\nEnd --of it");
    }

    #[test]
    fn help_fills_its_lines() {
        let mut root = command();
        let store = root.find_subcommand_mut("store").unwrap();
        let recover = store.find_subcommand_mut("recover").unwrap();
        let help = recover.clone().term_width(80).render_help().to_string();
        let paragraph = help.split("\n\n").find(|text| text.starts_with("Stop all")).unwrap();
        let lines: Vec<_> = paragraph.lines().collect();
        assert!(lines.len() > 2, "{paragraph}");
        for line in &lines[..lines.len() - 1] {
            assert!((65..=80).contains(&line.len()), "{paragraph}");
        }
    }
}
