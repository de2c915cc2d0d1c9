//! `store`: offline commands for the data directories of stopped nodes. Only `recover` modifies them.

mod compare;
mod open;
mod recover;
mod show;

use self::open::read_keys;
use crate::args::{Global, Store};
use crate::output::failure::Failure;

pub(crate) fn store(global: &Global, command: &Store) -> Result<(), Failure> {
    match command {
        Store::Show { dir, keys } => show::show(global.output, dir, &read_keys(keys)?),
        Store::Compare { dirs, keys } => {
            compare::compare_all(global.output, dirs, &read_keys(keys)?)
        }
        Store::Recover { dirs, keys, consent } => {
            recover::recover(global, dirs, &read_keys(keys)?, *consent)
        }
    }
}
