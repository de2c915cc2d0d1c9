//! The figures of a step, and the table that compares them with the wanted values.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Each node's `--memory`.
pub(crate) const MEMORY_MIB: u64 = 1024;
/// Latency is normal once so many consecutive calls, those of one second, include at most so many slow ones.
const RECOVERY_CALLS: usize = 100;
const RECOVERY_SLOW_MAX: usize = 5;

/// One call of the second user.
pub(crate) struct Sample {
    pub(crate) begun: Instant,
    pub(crate) is_put: bool,
    /// The deadline, until the call has succeeded.
    pub(crate) latency: Duration,
}

impl Sample {
    fn ms(&self) -> f64 {
        self.latency.as_micros() as f64 / 1e3
    }
}

/// The result of one number of callers.
pub(crate) struct Step {
    pub(crate) goodput: f64,
    /// Of the second user's gets and puts.
    pub(crate) p99_ms: [f64; 2],
    pub(crate) recovery_s: f64,
    /// Elections, expired leases and failed probes.
    pub(crate) faults: [u64; 3],
    /// Each node's peak since it started.
    pub(crate) rss_mib: Vec<u64>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { goodput, p99_ms: [get, put], recovery_s, faults, rss_mib } = self;
        let [elections, leases, probes] = faults;
        write!(f, "{goodput:.1}/s; p99 of gets {get:.1} ms, of puts {put:.1} ms; ")?;
        write!(f, "{elections} elections, {leases} expired leases, {probes} failed probes; ")?;
        write!(f, "normal after {recovery_s:.1} s; peak RSS {rss_mib:?} MiB")
    }
}

/// The 99th percentiles of the gets and of the puts that began in `period`.
pub(crate) fn p99_ms(samples: &[Sample], period: Range<Instant>) -> [f64; 2] {
    [false, true].map(|is_put| {
        let chosen = samples.iter().filter(|it| it.is_put == is_put && period.contains(&it.begun));
        let mut sorted: Vec<f64> = chosen.map(Sample::ms).collect();
        sorted.sort_by(f64::total_cmp);
        let rank = (sorted.len() * 99).div_ceil(100);
        sorted[..rank].last().copied().unwrap_or(f64::NAN)
    })
}

/// The time from `end` until the first run of calls of which few take longer than `normal_ms`.
pub(crate) fn recovery(samples: &[Sample], end: Instant, normal_ms: f64) -> Option<Duration> {
    let after = &samples[samples.partition_point(|it| it.begun < end)..];
    let slow = |calls: &[Sample]| calls.iter().filter(|it| it.ms() > normal_ms).count();
    let normal = after.windows(RECOVERY_CALLS).find(|calls| slow(calls) <= RECOVERY_SLOW_MAX)?;
    Some(normal[0].begun - end)
}

/// The names of the columns, and the wanted values.
pub(crate) fn heading() -> String {
    let memory = format!("<= {MEMORY_MIB}");
    let names = "512/s,8192/s,ratio,get p99,put p99,elections,leases,probes,normal s,peak RSS MiB";
    let wanted = ["", "", ">= 0.85", "<= 5x", "<= 5x", "0", "0", "0", "<= 3", memory.as_str()];
    format!("{}\n{}", aligned("", names.split(',')), aligned("wanted", wanted))
}

/// A row of the table, with `!` after each value that misses. A single step has nothing to be compared with.
pub(crate) fn line(name: &str, steps: &[Step]) -> String {
    let judged = |text: String, is_met: bool| if is_met { text } else { text + "!" };
    let mut cells = vec!["-".to_owned(); 5];
    if let [few, before, most, after] = steps {
        let many = before.goodput.midpoint(after.goodput);
        let ratio = most.goodput / many;
        cells = vec![format!("{many:.1}"), format!("{:.1}", most.goodput)];
        cells.push(judged(format!("{ratio:.2}"), ratio.is_finite() && ratio >= 0.85));
        cells.extend([0, 1].map(|kind| {
            let worst = before.p99_ms[kind].max(most.p99_ms[kind]).max(after.p99_ms[kind]);
            let factor = worst / few.p99_ms[kind];
            judged(format!("{factor:.1}x"), factor <= 5.0)
        }));
    }
    cells.extend([0, 1, 2].map(|kind| {
        let count: u64 = steps.iter().map(|step| step.faults[kind]).sum();
        judged(count.to_string(), count == 0)
    }));
    let recovery_s = steps.iter().map(|step| step.recovery_s).fold(0.0, f64::max);
    cells.push(judged(format!("{recovery_s:.1}"), recovery_s <= 3.0));
    let peaks = &steps[steps.len() - 1].rss_mib;
    let text = peaks.iter().map(u64::to_string).collect::<Vec<_>>().join("/");
    cells.push(judged(text, peaks.iter().all(|peak| *peak <= MEMORY_MIB)));
    aligned(name, cells)
}

fn aligned(name: &str, cells: impl IntoIterator<Item = impl fmt::Display>) -> String {
    cells.into_iter().fold(format!("{name:<10}"), |line, cell| format!("{line} {cell:>9}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Gets and puts in turn, one each 10 ms for 4 s.
    fn calls(start: Instant, latency_ms: fn(u64) -> u64) -> Vec<Sample> {
        let call = |number: u64| Sample {
            begun: start + ms(10 * number),
            is_put: number % 2 == 1,
            latency: ms(latency_ms(number)),
        };
        (0..400).map(call).collect()
    }

    #[test]
    fn a_percentile_has_one_kind_of_call_and_one_period() {
        let start = Instant::now();
        let samples = calls(start, |number| number);
        assert_eq!(p99_ms(&samples, start..start + ms(2000)), [196.0, 197.0]);
    }

    #[test]
    fn recovery_needs_a_second_with_few_slow_calls() {
        let start = Instant::now();
        let samples = calls(start, |number| if number < 250 && number != 120 { 2000 } else { 1 });
        assert_eq!(recovery(&samples, start + ms(1000), 2.0), Some(ms(1450)));
        assert_eq!(recovery(&samples[..300], start + ms(1000), 2.0), None);
    }

    #[test]
    fn a_line_marks_each_miss() {
        let step = |goodput, p99_ms, recovery_s, peak| Step {
            goodput,
            p99_ms,
            recovery_s,
            faults: [0, 0, 1],
            rss_mib: vec![9, peak],
        };
        let steps = [
            step(1.0, [1.0, 2.0], 0.0, 10),
            step(110.0, [6.0, 2.0], 3.0, 20),
            step(80.0, [2.0, 10.0], 1.0, 30),
            step(90.0, [2.0, 2.0], 1.0, 1025),
        ];
        let cells = line("puts", &steps).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(cells, "puts 100.0 80.0 0.80! 6.0x! 5.0x 0 0 4! 3.0 9/1025!");
    }
}
