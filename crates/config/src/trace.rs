//! The export of request traces: the `[trace]` table of a node's file.

use serde::{Deserialize, Deserializer};

use crate::values::text;

/// Where a node sends traces, and how many. By default it sends none.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct TraceConfig {
    /// The URL of an OTLP/HTTP collector; empty for none. The exporter validates it.
    pub endpoint: String,
    /// The share of requests that are exported although they are not slow, from 0 to 1.
    #[serde(deserialize_with = "sample")]
    pub sample: f64,
}

impl Default for TraceConfig {
    fn default() -> Self {
        Self { endpoint: String::new(), sample: 0.001 }
    }
}

impl TraceConfig {
    /// Parses a value of [`Self::sample`].
    ///
    /// # Errors
    /// A message that quotes the value and gives the accepted ones.
    pub fn parse_sample(value: &str) -> Result<f64, String> {
        let share = value.trim().parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
        share.ok_or_else(|| format!("{value:?} is not a number from 0 to 1, such as 0.01"))
    }

    /// The settings as dotted keys and TOML values; none if all have their defaults.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let Self { endpoint, sample } = self;
        match *self == Self::default() {
            true => Vec::new(),
            false => vec![("trace.endpoint", text(endpoint)), ("trace.sample", sample.to_string())],
        }
    }
}

fn sample<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    let share = f64::deserialize(deserializer)?;
    TraceConfig::parse_sample(&share.to_string()).map_err(serde::de::Error::custom)
}
