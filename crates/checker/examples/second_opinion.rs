//! Runs the crate `adya` on a history that `cribwork workload append --history FILE` has written.
//!
//! `second_opinion snapshot|serializable FILE` prints `{"anomalies": [...], "valid": true|false}`. Real-time order is
//! checked at both levels.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "shares a module with tests")]

#[path = "../tests/it/second_opinion.rs"]
mod second_opinion;

use std::error::Error;
use std::fs::File;
use std::io::BufReader;

use cribwork_checker::{History, Isolation};

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (isolation, path) = match &args[..] {
        [level, path] if level == "snapshot" => (Isolation::Snapshot, path),
        [level, path] if level == "serializable" => (Isolation::Serializable, path),
        _ => return Err("usage: second_opinion snapshot|serializable FILE".into()),
    };
    let history = History::read(BufReader::new(File::open(path)?))?;
    let (valid, anomalies) = second_opinion::adya_verdict(&history, isolation, true);
    println!("{}", serde_json::json!({ "valid": valid, "anomalies": anomalies }));
    Ok(())
}
