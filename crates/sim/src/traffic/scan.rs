//! Scans of registers within transactions.

use bytes::Bytes;
use cribwork_checker::Step;
use cribwork_client::{ClientError, Transaction};
use cribwork_types::KeyRange;

use super::register::{KEYS, key};
use crate::random::Random;

/// Scan limits: some below the number of registers, some above.
const LIMITS: [u32; 4] = [1, 3, 100, 100];

/// A planned scan.
pub(super) struct Scan {
    pub(super) span: KeyRange,
    pub(super) limit: u32,
    pub(super) reverse: bool,
}

impl Scan {
    pub(super) fn draw(random: &mut Random) -> Self {
        let start = random.below(KEYS.end);
        let end = random.within(start + 1..KEYS.end + 1);
        let span = KeyRange { start: key(start), end: key(end) };
        Self { span, limit: *random.pick(&LIMITS), reverse: random.chance(50) }
    }

    pub(super) async fn run(
        &self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let rows = match self.reverse {
            true => transaction.reverse_scan(self.span.clone(), self.limit).await?,
            false => transaction.scan(self.span.clone(), self.limit).await?,
        };
        done.push(self.step(rows));
        Ok(())
    }

    /// The record of this scan, which found `rows`.
    pub(super) fn step(&self, rows: Vec<(Bytes, Bytes)>) -> Step {
        let KeyRange { mut start, mut end } = self.span.clone();
        // A scan that reached its limit says nothing about the keys after its last row.
        let last = rows.last().filter(|_| rows.len() >= self.limit as usize);
        if let Some((last, _)) = last {
            match self.reverse {
                true => start = last.clone(),
                false => end = Bytes::from([&last[..], &[0]].concat()),
            }
        }
        let rows = rows.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Step::Scan { start: start.into(), end: end.into(), rows }
    }
}
