//! `store`: offline commands for the data directories of stopped nodes. Only `recover` modifies them.

mod compare;
mod open;
mod recover;
mod show;

use crate::args::{Global, Store};
use crate::output::failure::Failure;

pub(crate) fn store(global: &Global, command: &Store) -> Result<(), Failure> {
    match command {
        Store::Show { dir } => show::show(global.output, dir),
        Store::Compare { dirs } => compare::compare_all(global.output, dirs),
        Store::Recover { dirs, consent } => recover::recover(global, dirs, *consent),
    }
}
