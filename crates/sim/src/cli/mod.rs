//! The command line of the binary. It is no part of the library.

pub(crate) mod args;
pub(crate) mod checkers;
pub(crate) mod mutants;
pub(crate) mod network;
pub(crate) mod nightly;
pub(crate) mod runs;
