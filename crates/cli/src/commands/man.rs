//! `man`: manual pages, generated from the clap command.

use std::path::Path;

use crate::args::help::command;
use crate::output::failure::Failure;

/// Writes one page for each command into `directory`.
pub(crate) fn man(directory: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command(), directory))
        .map_err(|error| Failure::system(&format!("cannot write to {directory:?}"), &error))
}
