//! Ids and timestamps in the API.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A 64-bit id or timestamp. It is a decimal string in JSON, because JavaScript rounds numbers above 2^53.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Id(pub u64);

impl Id {
    /// `None` for 0, which the protocol uses for an absent id.
    pub fn nonzero(id: u64) -> Option<Self> {
        (id != 0).then_some(Self(id))
    }
}

impl From<u64> for Id {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map(Self).map_err(|_| D::Error::custom("expected a 64-bit decimal number"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_id_keeps_all_digits() {
        let json = serde_json::to_string(&Id(u64::MAX)).unwrap();
        assert_eq!(json, r#""18446744073709551615""#);
        assert_eq!(serde_json::from_str::<Id>(&json).unwrap(), Id(u64::MAX));
        assert!(serde_json::from_str::<Id>(r#""18446744073709551616""#).is_err());
    }
}
