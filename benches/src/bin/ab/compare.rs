//! Runs two builds in short turns. The machine's speed changes within seconds, so both then see the same noise.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, ensure};

use crate::case::{Case, Workload};
use crate::{SECONDS, Totals, report};

/// How long the baseline runs before anything is measured.
const WARM_UP_SECONDS: f64 = 0.5;
/// The length of a turn of the baseline. The other build runs the same operations, so that their data stays alike.
const TURN_SECONDS: f64 = 0.125;
/// The turns of each process.
const TURNS: u32 = 24;
/// The turns of `wake`. Each ends with a wait of over a second, until the ranges have quiesced.
const WAKE_TURNS: u32 = 4;
/// The fewest operations of each worker in a turn, at whose ends fewer are in flight.
const TURN_OPERATIONS_MIN: u32 = 8;

/// Prints a table for each case.
pub(crate) fn run(baseline: &Path, cases: &[&str]) -> anyhow::Result<()> {
    let parsed: Vec<Case> = cases.iter().map(|case| case.parse()).collect::<Result<_, _>>()?;
    ensure!(
        baseline.is_file(),
        "no baseline at {}: run `make ab-baseline` before your change",
        baseline.display()
    );
    let own = std::env::current_exe()?;
    for (text, case) in cases.iter().zip(parsed) {
        let mut pairs = Vec::new();
        for pair in 1..=case.pairs {
            eprint!("{text}: pair {pair} of {}\r", case.pairs);
            pairs.push(measure([Side::start(baseline, text)?, Side::start(&own, text)?], case)?);
        }
        eprintln!();
        println!("{}", report::table(text, &pairs));
    }
    Ok(())
}

/// Returns what one operation costs on each side.
fn measure(mut sides: [Side; 2], case: Case) -> anyhow::Result<[Totals; 2]> {
    let (least, mut warm_up) = (case.workers * TURN_OPERATIONS_MIN, 0);
    while warm_up == 0 || sides[0].totals[SECONDS] < WARM_UP_SECONDS {
        sides.iter_mut().try_for_each(|side| side.run(least))?;
        warm_up += least;
    }
    let count = least.max((f64::from(warm_up) / sides[0].totals[SECONDS] * TURN_SECONDS) as u32);
    let mut costs = sides.each_ref().map(|side| side.totals.clone());
    let turns = if case.workload == Workload::Wake { WAKE_TURNS } else { TURNS };
    for _ in 0..turns {
        sides.iter_mut().try_for_each(|side| side.run(count))?;
    }
    for (side, cost) in sides.into_iter().zip(&mut costs) {
        for (name, value) in cost {
            *value = (side.totals[name] - *value) / f64::from(count * turns);
        }
        side.finish()?;
    }
    Ok(costs)
}

/// A process of `ab serve`. It exits when its input is closed.
struct Side {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    totals: Totals,
}

impl Side {
    fn start(program: &Path, case: &str) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.args(["serve", case]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process =
            command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
        let (input, output) =
            process.stdin.take().zip(process.stdout.take()).context("no pipes")?;
        Ok(Self { process, input, output: BufReader::new(output).lines(), totals: Totals::new() })
    }

    fn run(&mut self, operations: u32) -> anyhow::Result<()> {
        writeln!(self.input, "{operations}")?;
        let line = self.output.next().context("a build has exited; its message is above")??;
        self.totals = serde_json::from_str(&line)?;
        Ok(())
    }

    fn finish(mut self) -> anyhow::Result<()> {
        drop(self.input);
        ensure!(self.process.wait()?.success(), "a build has failed its final check");
        Ok(())
    }
}
