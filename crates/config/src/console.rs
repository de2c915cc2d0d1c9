//! The settings of the web console: the `[console]` table of a node's file.

use std::str::FromStr;

use serde::{Deserialize, Deserializer};

use crate::values::text;

/// Length limit of a DNS name.
const HOST_BYTES_MAX: usize = 253;

/// Which clients the console serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum ConsoleMode {
    /// Those on the loopback interface, and all while `auth` is on.
    #[default]
    Auto,
    /// All.
    Open,
    /// None.
    Off,
}

impl ConsoleMode {
    /// Its name in flags and files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Open => "open",
            Self::Off => "off",
        }
    }
}

impl FromStr for ConsoleMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut modes = [Self::Auto, Self::Open, Self::Off].into_iter();
        let found = modes.find(|mode| text.trim().eq_ignore_ascii_case(mode.name()));
        found.ok_or_else(|| format!("{text:?} is not auto, open or off"))
    }
}

impl TryFrom<String> for ConsoleMode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Who may reach the console, and under which names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ConsoleConfig {
    /// Which clients it serves.
    pub mode: ConsoleMode,
    /// The names that it accepts as `Host`, besides IP addresses, `localhost` and the advertised host.
    #[serde(deserialize_with = "hosts")]
    pub hosts: Vec<String>,
}

fn hosts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<String>::deserialize(deserializer)?;
    ConsoleConfig::parse_hosts(&names.join(",")).map_err(serde::de::Error::custom)
}

fn parse_host(name: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    match name.len() <= HOST_BYTES_MAX && name.bytes().all(is_allowed) {
        true => Ok(name.to_ascii_lowercase()),
        false => Err(format!("{name:?} is not a host name: give no scheme, port or wildcard")),
    }
}

impl ConsoleConfig {
    /// Parses host names that are separated by commas or spaces.
    ///
    /// # Errors
    /// A message that quotes the first invalid name.
    pub fn parse_hosts(text: &str) -> Result<Vec<String>, String> {
        text.split(',').flat_map(str::split_whitespace).map(parse_host).collect()
    }

    /// The settings that differ from their defaults, in the form of [`Config::settings`](super::Config::settings).
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let Self { mode, hosts } = self;
        let mut listed = Vec::new();
        if *mode != ConsoleMode::default() {
            listed.push(("console.mode", text(mode.name())));
        }
        if !hosts.is_empty() {
            let hosts: Vec<String> = hosts.iter().map(|host| text(host)).collect();
            listed.push(("console.hosts", format!("[{}]", hosts.join(", "))));
        }
        listed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_normalised_and_listed() {
        let config: ConsoleConfig =
            toml::from_str("mode = 'Open'\nhosts = ['A.test', 'b']").unwrap();
        let values: Vec<String> = config.settings().into_iter().map(|it| it.1).collect();
        assert_eq!(values, [r#""open""#, r#"["a.test", "b"]"#]);
        assert!(ConsoleConfig::default().settings().is_empty());
    }

    #[test]
    fn wrong_settings_are_refused() {
        for text in ["mode = 'on'", "hosts = ['a:80']", "hosts = ['*']", "host = ['a']"] {
            assert!(toml::from_str::<ConsoleConfig>(text).is_err(), "{text}");
        }
    }
}
