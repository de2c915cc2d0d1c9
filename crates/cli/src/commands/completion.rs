//! `completion`: a shell completion script, generated from the clap command.

use clap_complete::Shell;

use crate::args::help::command;
use crate::output;
use crate::output::failure::Failure;

/// Prints the completion script for `shell`.
pub(crate) fn completion(shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "cribwork", &mut script);
    output::bytes(&script)
}
