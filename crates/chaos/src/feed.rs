//! A change feed of the bank. One `feed follow` process runs through all faults, and its output is checked at the end.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

use crate::cluster::Cluster;
use crate::system::process::{Process, describe_status};

const NAME: &str = "feed";
/// The prefix of the bank's keys.
const PREFIX: &str = "bank";
const OPENING_BALANCE: i64 = 1000;
/// The length of an account's key in hexadecimal. A receipt's key is longer.
const ACCOUNT_KEY_DIGITS: usize = 32;
/// Time limit for the feed to reach the present.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Checkpoint { checkpoint: u64 },
    Change { commit_ts: u64, start_ts: u64, key_hex: String, value: String },
}

/// A running feed.
pub(crate) struct Feed {
    process: Process,
    output: BufReader<File>,
    /// The part of a line that has been read.
    line: Vec<u8>,
    ledger: Ledger,
}

impl Feed {
    /// Starts the feed, and waits for its first checkpoint. The bank must start afterwards.
    pub(crate) fn start(cluster: &Cluster, directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(format!("{NAME}.out"));
        // A process appends to its output, and this one's is read from the start.
        File::create(&path)?;
        let mut command = Command::new(cluster.binary());
        command.args(["feed", "follow", "--prefix", PREFIX, "--cursor", "chaos"]);
        command.args(["--output", "json", "--endpoints", &cluster.endpoints()]);
        let process = Process::start(command, directory, NAME)?;
        let output = BufReader::new(File::open(&path)?);
        let mut feed = Self { process, output, line: Vec::new(), ledger: Ledger::default() };
        feed.read_until(cluster, 1)?;
        Ok(feed)
    }

    /// Checks what has arrived. Returns the last checkpoint, and the number of transfers so far.
    pub(crate) fn poll(&mut self) -> anyhow::Result<(u64, u64)> {
        self.read_available(u64::MAX)?;
        Ok((self.ledger.checkpoint, self.ledger.receipts.len() as u64))
    }

    /// Checks the whole feed, and that it has every row of the bank, which must have finished. Returns the number of
    /// transfers.
    pub(crate) fn finish(mut self, cluster: &Cluster) -> anyhow::Result<usize> {
        let now = cluster.command(&["feed", "status", "--timeout", "60s"])?["now"].as_u64();
        self.read_until(cluster, now.context("`feed status` has no time")?)?;
        let count = ["txn", "scan", "--prefix", PREFIX, "--count", "--timeout", "120s"];
        let stored = cluster.command(&count)?["count"].as_u64().context("`scan` has no count")?;
        let (accounts, receipts) = (self.ledger.balances.len(), self.ledger.receipts.len());
        ensure!(
            (accounts + receipts) as u64 == stored,
            "it has {accounts} accounts and {receipts} receipts, but the cluster has {stored} rows"
        );
        Ok(receipts)
    }

    fn read_until(&mut self, cluster: &Cluster, ts: u64) -> anyhow::Result<()> {
        cluster.stop.wait(NAME, CATCH_UP_LIMIT, || match self.read_available(ts) {
            Ok(()) if self.ledger.checkpoint < ts => {
                bail!("its checkpoint is {}, not {ts}", self.ledger.checkpoint)
            }
            outcome => Ok(outcome),
        })?
    }

    fn read_available(&mut self, until: u64) -> anyhow::Result<()> {
        while self.ledger.checkpoint < until && self.output.read_until(b'\n', &mut self.line)? > 0 {
            if self.line.ends_with(b"\n") {
                let line = serde_json::from_slice(&self.line).map_err(anyhow::Error::from);
                let added = line.and_then(|line| self.ledger.add(line));
                added.with_context(|| String::from_utf8_lossy(&self.line).trim().to_owned())?;
                self.line.clear();
            }
        }
        if let Some(status) = self.process.ended()? {
            let stderr = self.process.stderr();
            bail!("{}: {}", describe_status(status), stderr.lines().last().unwrap_or_default());
        }
        Ok(())
    }
}

/// The bank, rebuilt from the feed.
#[derive(Default)]
struct Ledger {
    checkpoint: u64,
    /// The commit timestamp, start timestamp and key of the last change.
    position: (u64, u64, String),
    balances: HashMap<String, i64>,
    receipts: HashSet<String>,
    /// The sum of the balances, less their opening balances.
    surplus: i64,
}

impl Ledger {
    fn add(&mut self, line: Line) -> anyhow::Result<()> {
        match line {
            Line::Checkpoint { checkpoint } => {
                ensure!(checkpoint > self.checkpoint, "the checkpoint does not increase");
                ensure!(checkpoint >= self.position.0, "the checkpoint is below a change");
                ensure!(self.surplus == 0, "the total is off by {}", self.surplus);
                self.checkpoint = checkpoint;
            }
            Line::Change { commit_ts, start_ts, key_hex, value } => {
                let position = (commit_ts, start_ts, key_hex.clone());
                ensure!(commit_ts > self.checkpoint, "the change follows its checkpoint");
                ensure!(position > self.position, "the change is repeated or out of order");
                self.position = position;
                if key_hex.len() > ACCOUNT_KEY_DIGITS {
                    ensure!(self.receipts.insert(key_hex), "the receipt is repeated");
                } else {
                    let balance = value.parse()?;
                    let before = self.balances.insert(key_hex, balance).unwrap_or(OPENING_BALANCE);
                    self.surplus += balance - before;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balance(commit_ts: u64, account: u8, value: i64) -> Line {
        let (key_hex, value) = (format!("{account:032x}"), value.to_string());
        Line::Change { commit_ts, start_ts: 1, key_hex, value }
    }

    fn check<const N: usize>(lines: [Line; N]) -> Result<(), String> {
        let mut ledger = Ledger::default();
        lines.into_iter().try_for_each(|line| ledger.add(line)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_gap_a_repetition_and_a_late_change_are_found() {
        let at = |checkpoint| Line::Checkpoint { checkpoint };
        assert_eq!(check([at(1), balance(2, 0, 990), balance(2, 1, 1010), at(2)]), Ok(()));
        for (outcome, why) in [
            (check([balance(2, 0, 990), at(2)]), "off by -10"),
            (check([balance(2, 0, 1000), balance(2, 0, 1000)]), "repeated"),
            (check([at(2), balance(2, 0, 1000)]), "follows its checkpoint"),
            (check([balance(3, 0, 1000), at(2)]), "below a change"),
            (check([at(2), at(2)]), "does not increase"),
        ] {
            assert!(outcome.is_err_and(|error| error.contains(why)), "{why}");
        }
    }
}
