//! A target's duration and seed, which `make fuzz` passes in environment variables.

use std::time::Duration;

/// Inputs that a target tries under plain `cargo test`: a fraction of a second.
const INPUTS: usize = 3_000;

/// Read from the environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `CRIBWORK_FUZZ_MS`: how long to run. By default, a fixed number of inputs is tried.
    pub duration: Option<Duration>,
    /// `CRIBWORK_FUZZ_SEED`.
    pub seed: u64,
    /// `CRIBWORK_FUZZ_INPUT`, hexadecimal: the one input to try.
    pub input: Option<Vec<u8>>,
}

impl Settings {
    /// The environment variable for the duration, in milliseconds.
    pub const DURATION: &str = "CRIBWORK_FUZZ_MS";
    /// The environment variable for the seed.
    pub const SEED: &str = "CRIBWORK_FUZZ_SEED";
    /// The environment variable for a single input.
    pub const INPUT: &str = "CRIBWORK_FUZZ_INPUT";

    /// # Panics
    /// If a variable is malformed, because a run with other settings than requested would be misleading.
    pub(crate) fn from_environment() -> Self {
        let number = |name: &str| {
            let text = std::env::var(name).ok()?;
            Some(text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a number")))
        };
        let input = std::env::var(Self::INPUT).ok().map(|text| {
            bytes(&text).unwrap_or_else(|| panic!("{}={text:?} is not hexadecimal", Self::INPUT))
        });
        Self {
            duration: number(Self::DURATION).map(Duration::from_millis),
            seed: number(Self::SEED).unwrap_or(1),
            input,
        }
    }

    /// Whether to continue after `tried` inputs and `elapsed` time.
    pub(crate) fn should_continue(&self, tried: usize, elapsed: Duration) -> bool {
        match self.duration {
            Some(duration) => elapsed < duration,
            None => tried < INPUTS,
        }
    }
}

fn bytes(hex: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        hex.chars().map(|digit| digit.to_digit(16).map(|value| value as u8)).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    Some(digits.as_chunks::<2>().0.iter().map(|pair| pair[0] << 4 | pair[1]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_hexadecimal() {
        assert_eq!(bytes("00fF"), Some(vec![0, 0xFF]));
        assert_eq!(bytes(""), Some(Vec::new()));
        assert_eq!((bytes("0"), bytes("0g")), (None, None));
    }
}
