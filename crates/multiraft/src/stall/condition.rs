//! [`Condition`]: the delays of a store's stages and its verdict on them, in one word.

use std::fmt;
use std::time::Duration;

/// A part of a node that can stall. A stalled stage may stall those after it, so the first one is the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Writing and syncing the Raft log.
    Log,
    /// The wait of the apply task for flushes and compactions.
    Compaction,
    /// Reading from the disk.
    Reads,
    /// Opening a file, which fails while the process has no free descriptor.
    Files,
    /// Applying a batch of entries.
    Apply,
    /// The threads that run the node's tasks.
    Workers,
    /// Being scheduled by the operating system. Its delay is the time lost in one second.
    Cpu,
}

/// The number of stages.
pub(crate) const STAGES: usize = 7;

impl Stage {
    pub(crate) const ALL: [Self; STAGES] = [
        Self::Log,
        Self::Compaction,
        Self::Reads,
        Self::Files,
        Self::Apply,
        Self::Workers,
        Self::Cpu,
    ];

    /// The name in JSON and in metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Compaction => "compaction",
            Self::Reads => "reads",
            Self::Files => "files",
            Self::Apply => "apply",
            Self::Workers => "workers",
            Self::Cpu => "cpu",
        }
    }
}

/// A stage that is stuck, or much slower than on the other stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stall {
    /// The stage.
    pub stage: Stage,
    /// True if it makes no progress at all.
    pub is_stuck: bool,
    /// Its delay, to within a twentieth.
    pub delay: Duration,
}

/// Completes a sentence that begins with the store, such as "store 2 is".
impl fmt::Display for Stall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.stage {
            Stage::Log => "a write to its log has taken",
            Stage::Compaction => "a wait for compaction has taken",
            Stage::Reads => "a read from its disk has taken",
            Stage::Files => "it has had no free file descriptor for",
            Stage::Apply => "applying a batch of entries has taken",
            Stage::Workers => "a worker thread has been blocked for",
            Stage::Cpu => "in each second it waits for a CPU for",
        };
        write!(out, "{}: {what} ", if self.is_stuck { "stuck" } else { "slow" })?;
        match self.delay.as_millis() {
            ms @ ..2000 => write!(out, "{ms} ms"),
            ms => write!(out, "{} s", (ms + 500) / 1000),
        }
    }
}

/// What a store says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The recent delay of each stage.
    pub(crate) delays: [Duration; STAGES],
    /// The stalled stage, and whether it is stuck.
    pub(crate) stalled: Option<(Stage, bool)>,
    /// The store wants no leaderships.
    pub(crate) is_resigned: bool,
    /// The store asks for no support, and its peers treat it as down.
    pub(crate) is_withdrawn: bool,
    /// The CPU time per second that it is known to get, if it can tell. This travels beside the word.
    pub(crate) cpu_share: Option<Duration>,
}

/// Set by every build that sends a condition. Older builds send zero, and ignore the word.
const PRESENT: u8 = 1;
const RESIGNED: u8 = 2;
const WITHDRAWN: u8 = 4;
const STUCK: u8 = 8;
/// The bits from here on hold the number of the stalled stage plus one, or zero.
const STAGE_SHIFT: u8 = 4;
/// A delay is sent as a logarithm, which grows by this much when the delay doubles.
const STEPS_PER_DOUBLING: f64 = 8.0;

impl Condition {
    pub(crate) fn stall(&self) -> Option<Stall> {
        let (stage, is_stuck) = self.stalled?;
        Some(Stall { stage, is_stuck, delay: self.delays[stage as usize] })
    }

    /// A byte of flags, which is the lowest, and a byte for the delay of each stage.
    pub(crate) fn encode(&self) -> u64 {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let stalled = self.stalled.map_or(0, |(stage, is_stuck)| {
            ((stage as u8 + 1) << STAGE_SHIFT) | flag(is_stuck, STUCK)
        });
        let mut bytes = [0; 8];
        bytes[0] = PRESENT
            | flag(self.is_resigned, RESIGNED)
            | flag(self.is_withdrawn, WITHDRAWN)
            | stalled;
        for (byte, delay) in bytes[1..].iter_mut().zip(self.delays) {
            *byte = ((delay.as_millis() as f64 + 1.0).log2() * STEPS_PER_DOUBLING).round() as u8;
        }
        u64::from_le_bytes(bytes)
    }

    /// Returns `None` for the word of an older build.
    pub(crate) fn decode(word: u64) -> Option<Self> {
        let [flags, delays @ ..] = word.to_le_bytes();
        let delay = |byte| (f64::from(byte) / STEPS_PER_DOUBLING).exp2().round() as u64 - 1;
        let stage = usize::from(flags >> STAGE_SHIFT).checked_sub(1);
        let stage = stage.and_then(|number| Stage::ALL.get(number));
        (flags & PRESENT != 0).then(|| Self {
            delays: delays.map(|byte| Duration::from_millis(delay(byte))),
            stalled: stage.map(|stage| (*stage, flags & STUCK != 0)),
            is_resigned: flags & RESIGNED != 0,
            is_withdrawn: Self::is_withdrawn_in(word),
            cpu_share: None,
        })
    }

    /// The CPU share in milliseconds plus one, or zero if it is unknown. Older builds send zero.
    pub(crate) fn encode_cpu_share(&self) -> u64 {
        self.cpu_share.map_or(0, |share| share.as_millis() as u64 + 1)
    }

    /// Adds the result of [`Self::encode_cpu_share`].
    pub(crate) fn with_cpu_share(self, encoded: u64) -> Self {
        Self { cpu_share: encoded.checked_sub(1).map(Duration::from_millis), ..self }
    }

    /// Reads one flag of an encoded condition, which is quicker than decoding it.
    pub(crate) fn is_withdrawn_in(word: u64) -> bool {
        word & u64::from(WITHDRAWN) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_keeps_its_verdict_and_nearly_its_delays() {
        assert_eq!(Condition::decode(0), None, "an older build");
        assert_eq!(Condition::decode(Condition::default().encode()), Some(Condition::default()));
        let delays = [0, 1, 7, 100, 3000, 60_000, 86_400_000].map(Duration::from_millis);
        for (stage, flag) in Stage::ALL.into_iter().zip([true, false].into_iter().cycle()) {
            let stalled = Some((stage, flag));
            let cpu_share = flag.then_some(Duration::ZERO);
            let sent =
                Condition { delays, stalled, is_resigned: !flag, is_withdrawn: flag, cpu_share };
            let received = Condition::decode(sent.encode()).unwrap();
            let received = received.with_cpu_share(sent.encode_cpu_share());
            assert_eq!(Condition { delays, ..received }, sent);
            assert!(delays.iter().zip(received.delays).all(|(a, b)| a.abs_diff(b) <= *a / 20));
        }
        assert_eq!(Condition::decode(u64::MAX).unwrap().stalled, None, "an unknown stage");
    }
}
