//! The forms of key that applications use, for the workloads, the benchmarks and the simulator.

use std::str::FromStr;

use crate::SplitMix64;

/// A prefix of 40 bytes, such as the keys of one tenant share.
pub const LONG_PREFIX: &str = "tenant/00000042/service/sessions/eu-w-1/";

const MS_PER_DAY: u32 = 86_400_000;
const DAYS_IN_JANUARY: u32 = 31;

/// How a key spells its position among the other keys. Each shape has a fixed length and keeps the order of positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyShape {
    /// Four bytes, big-endian.
    #[default]
    Binary,
    /// Twenty decimal digits.
    Counter,
    /// A time in RFC 3339: that many milliseconds into 2026.
    Time,
    /// A UUID of version 4, as text.
    Uuid,
}

impl KeyShape {
    /// All shapes.
    pub const ALL: [Self; 4] = [Self::Binary, Self::Counter, Self::Time, Self::Uuid];

    /// Its name in options.
    pub fn name(self) -> &'static str {
        match self {
            Self::Binary => "binary",
            Self::Counter => "counter",
            Self::Time => "time",
            Self::Uuid => "uuid",
        }
    }

    /// Whether an application creates such keys in ascending order.
    pub fn ascends(self) -> bool {
        matches!(self, Self::Counter | Self::Time)
    }

    /// The number of bytes that [`Self::write`] appends.
    pub fn width(self) -> usize {
        match self {
            Self::Binary => 4,
            Self::Counter => 20,
            Self::Time => 24,
            Self::Uuid => 36,
        }
    }

    /// Appends `position` to `key`.
    pub fn write(self, position: u32, key: &mut Vec<u8>) {
        let text = match self {
            Self::Binary => return key.extend_from_slice(&position.to_be_bytes()),
            Self::Counter => format!("{position:020}"),
            Self::Time => time(position),
            Self::Uuid => uuid(position),
        };
        key.extend_from_slice(text.as_bytes());
    }
}

/// 2^32 ms are under 50 days, so the date is in January or February.
fn time(ms: u32) -> String {
    let (days, seconds) = (ms / MS_PER_DAY, ms % MS_PER_DAY / 1000);
    let (month, day) = (days / DAYS_IN_JANUARY + 1, days % DAYS_IN_JANUARY + 1);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("2026-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", ms % 1000)
}

fn uuid(first: u32) -> String {
    let mut random = SplitMix64::new(first.into());
    let (middle, last) = (random.next_u64(), random.next_u64() >> 16);
    let (second, third, fourth) = (middle >> 48, middle & 0xFFF, (middle >> 12) & 0xFFF);
    format!("{first:08x}-{second:04x}-4{third:03x}-a{fourth:03x}-{last:012x}")
}

impl FromStr for KeyShape {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let shape = Self::ALL.into_iter().find(|shape| shape.name() == name);
        shape
            .ok_or_else(|| format!("there is no shape {name:?}: use binary, counter, time or uuid"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(shape: KeyShape, position: u32) -> Vec<u8> {
        let mut key = Vec::new();
        shape.write(position, &mut key);
        key
    }

    #[test]
    fn shapes_look_like_those_of_applications() {
        assert_eq!(LONG_PREFIX.len(), 40);
        assert_eq!(written(KeyShape::Counter, 42), b"00000000000000000042");
        assert_eq!(written(KeyShape::Time, u32::MAX), b"2026-02-19T17:02:47.295Z");
        assert!(written(KeyShape::Uuid, 0xABC).starts_with(b"00000abc-"));
        assert!("ulid".parse::<KeyShape>().unwrap_err().contains("or uuid"));
    }

    proptest! {
        #[test]
        fn every_shape_keeps_the_order(a: u32, b: u32) {
            for shape in KeyShape::ALL {
                prop_assert_eq!(written(shape, a).cmp(&written(shape, b)), a.cmp(&b));
                prop_assert_eq!(written(shape, a).len(), shape.width());
            }
        }
    }
}
