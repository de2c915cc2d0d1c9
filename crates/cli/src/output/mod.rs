//! Everything that the program prints.
//!
//! - `failure`: the error type of all commands.
//! - `print`: tables and JSON on stdout, notes and warnings on stderr.
//! - `logging`: the log and status lines.
//! - `stderr`: the destination of a node's queued log lines.
//! - `shapes`: the JSON documents and tables that several commands share.

pub(crate) mod failure;
pub(crate) mod logging;
mod print;
pub(crate) mod shapes;
pub(crate) mod shorten;
mod stderr;

pub(crate) use cribwork_console::shapes::{as_argument, escaped, escaped_lines, hex, plain_key};

pub(crate) use self::print::{
    Pages, bytes, json_file, line, note, print, print_fields, render, stderr_line, table, warn,
};
