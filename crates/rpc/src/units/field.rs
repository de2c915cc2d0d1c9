//! The parsers in the form that `#[serde(deserialize_with)]` needs, for the configuration file.

use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::{
    parse_address, parse_addresses, parse_bool, parse_duration, parse_log_level, parse_size,
};

/// A duration as text.
pub fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a duration in quotes, such as \"10s\" or \"500ms\"")]
    enum Written {
        Text(String),
    }
    let Written::Text(text) = Written::deserialize(input)?;
    parse_duration(&text).map_err(Error::custom)
}

/// A size as text or as a number of bytes.
pub fn size<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a size such as \"64MiB\" or a number of bytes")]
    enum Written {
        Bytes(u64),
        Text(String),
    }
    match Written::deserialize(input)? {
        Written::Bytes(bytes) => Ok(bytes),
        Written::Text(text) => parse_size(&text).map_err(Error::custom),
    }
}

/// A whole number, also in quotes.
pub fn count<'de, D: Deserializer<'de>, T: TryFrom<u64>>(input: D) -> Result<T, D::Error> {
    const EXPECTED: &str = "expected a whole number, 0 or more";
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Number(u64),
        Text(String),
    }
    let number = match Written::deserialize(input).map_err(|_| Error::custom(EXPECTED))? {
        Written::Number(number) => number,
        Written::Text(text) => text.trim().parse().map_err(|_| Error::custom(EXPECTED))?,
    };
    T::try_from(number).map_err(|_| Error::custom(format!("{number} is too large")))
}

/// A boolean, also as text or as 0 or 1.
pub fn boolean<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected true or false")]
    enum Written {
        Boolean(bool),
        Number(i64),
        Text(String),
    }
    match Written::deserialize(input)? {
        Written::Boolean(value) => Ok(value),
        Written::Number(number) => parse_bool(&number.to_string()).map_err(Error::custom),
        Written::Text(text) => parse_bool(&text).map_err(Error::custom),
    }
}

/// An address as text.
pub fn address<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    parse_address(&String::deserialize(input)?).map_err(Error::custom)
}

/// An address, or empty text for none.
pub fn optional_address<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    let text = Option::<String>::deserialize(input)?.filter(|text| !text.trim().is_empty());
    text.as_deref().map(parse_address).transpose().map_err(Error::custom)
}

/// Addresses as an array, or as one text with commas.
pub fn addresses<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected addresses such as [\"a:20160\", \"b:20160\"]")]
    enum Written {
        Array(Vec<String>),
        Text(String),
    }
    let text = match Written::deserialize(input)? {
        Written::Array(items) => items.join(","),
        Written::Text(text) => text,
    };
    parse_addresses(&text).map_err(Error::custom)
}

/// A log level or filter.
pub fn log_level<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    parse_log_level(&String::deserialize(input)?).map_err(Error::custom)
}
