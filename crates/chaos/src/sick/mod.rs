//! The matrix of sick nodes: each fault in each role, under load.
//!
//! Each cell has a new cluster, because a node that was sick leads nothing for a while.
//!
//! - `cell`: the course of one cell.
//! - `places`: puts the leaders where a role needs them.
//! - `inject`: starts and ends the faults.
//! - `loads`, `etcd`: the four loads, and their rates and pauses.
//! - `row`: the result of a cell, and the limits that it must meet.

mod cell;
mod etcd;
mod inject;
mod loads;
mod places;
mod row;

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use serde_json::json;

use crate::args::{Format, Sick, Size};
use crate::cluster::ClusterSpec;
use crate::report::round;
use crate::setup::{keep_logs, spec};
use crate::sick::cell::Plan;
use crate::sick::places::NODES;
use crate::sick::row::Row;
use crate::sickness::Cell;
use crate::system::sick::compile;
use crate::system::stop::Stop;
use crate::verdict::Verdict;

/// Runs the selected cells. It prints each result and rewrites `report.json` as soon as a cell ends.
pub(crate) fn run(args: &Sick, stop: &Stop) -> anyhow::Result<Verdict> {
    let (out, mut spec) = spec(&args.common, Size { nodes: NODES as u32, ranges: 1 })?;
    ensure!(args.rate == 0 || can_pace(&spec.binary)?, "this binary needs `--rate 0`");
    spec.extras.sick_library = Some(compile(&spec.directory)?);
    spec.extras.serves_etcd = true;
    let cells = Cell::select(&args.faults, &args.roles);
    let seed = args.common.seed.unwrap_or_else(rand::random);
    eprintln!("seed {seed}, {} cells, output in {}", cells.len(), out.display());
    let plan = Plan { rate: args.rate, seed, duration: args.duration, stop: stop.clone() };
    let is_json = args.common.output == Format::Json;
    let (mut rows, mut verdict, mut report) = (Vec::new(), Verdict::Holds, String::new());
    for cell in cells {
        let row = run_cell(cell, &plan, &spec, &out, args.common.keep_data)?;
        if is_json {
            eprintln!("{row}");
        } else {
            println!("{row}");
        }
        verdict = verdict.worse(row.verdict);
        rows.push(row);
        let ok = verdict == Verdict::Holds;
        report = json!({"ok": ok, "verdict": verdict, "seed": seed, "cells": rows}).to_string();
        std::fs::write(out.join("report.json"), &report)?;
    }
    if verdict == Verdict::Holds && !args.common.keep_data {
        std::fs::remove_dir_all(&spec.directory)?;
    }
    if is_json {
        println!("{report}");
    } else {
        println!("verdict {verdict:?}, report {}", out.join("report.json").display());
    }
    Ok(verdict)
}

/// Whether the binary's workloads have `--rate`. Those of older builds do not.
fn can_pace(binary: &Path) -> anyhow::Result<bool> {
    let help = Command::new(binary).args(["workload", "bank", "--help"]).output()?;
    Ok(String::from_utf8_lossy(&help.stdout).contains("--rate"))
}

/// Runs a cell in directories of its own. A failure of the harness makes only this cell inconclusive.
fn run_cell(
    cell: Cell,
    plan: &Plan,
    common: &ClusterSpec,
    out: &Path,
    keep_data: bool,
) -> anyhow::Result<Row> {
    let (begun, name) = (Instant::now(), cell.to_string());
    let (logs, directory) = (out.join(&name), common.directory.join(&name));
    std::fs::create_dir(&logs)?;
    std::fs::create_dir(&directory)?;
    let mut spec = ClusterSpec { directory, ..common.clone() };
    inject::prepare(cell.fault, &mut spec)?;
    let mut row = Row::new(cell);
    let ended = cell::run(plan, &spec, &logs, &mut row);
    keep_logs(&spec.directory, &logs);
    plan.stop.check()?;
    if let Err(error) = ended {
        row.inconclusive(format!("{error:#}"));
    }
    if row.verdict == Verdict::Holds && !keep_data {
        std::fs::remove_dir_all(&spec.directory)?;
    }
    row.took_s = round(begun.elapsed().as_secs_f64(), 1);
    Ok(row)
}
