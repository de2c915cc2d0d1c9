//! The URL of a collector.

use std::fmt;
use std::str::FromStr;

use reqwest::Url;

/// Where collectors receive traces by default.
const TRACES_PATH: &str = "/v1/traces";

/// The URL to which traces are posted. One without a path gets `/v1/traces`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    pub(crate) fn uses_tls(&self) -> bool {
        self.0.scheme() == "https"
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Settings are logged, so they must hold no secret. This message does not quote the text either.
        if text.contains(['@', '?', '#']) {
            return Err(
                "the collector's URL must have no user, query or fragment: put credentials \
                        into OTEL_EXPORTER_OTLP_HEADERS"
                    .to_owned(),
            );
        }
        let invalid = |why: &str| {
            format!("{text:?} is not an OTLP/HTTP URL such as \"http://127.0.0.1:4318\": {why}")
        };
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !matches!(scheme.as_deref(), Some("http" | "https")) {
            return Err(invalid("it must begin with http:// or https://"));
        }
        let mut url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        if url.port() == Some(0) {
            return Err(invalid("its port is 0"));
        }
        if url.path() == "/" {
            url.set_path(TRACES_PATH);
        }
        Ok(Self(url))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_without_a_path_gets_the_default() {
        for (text, url) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            (" HTTP://[::1]:4318/ ", "http://[::1]:4318/v1/traces"),
            ("https://localhost/otlp", "https://localhost/otlp"),
        ] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), url);
        }
    }

    #[test]
    fn a_refusal_gives_the_cause_and_no_secret() {
        for (text, cause) in [
            ("localhost:4318", "must begin with http://"),
            ("grpc://localhost:4317", "must begin with http://"),
            ("http://", "empty host"),
            ("http://localhost:99999", "invalid port"),
            ("http://localhost:0", "port is 0"),
            ("http://user:secret@localhost", "OTEL_EXPORTER_OTLP_HEADERS"),
            ("localhost/?token=secret", "OTEL_EXPORTER_OTLP_HEADERS"),
        ] {
            let refusal = text.parse::<Endpoint>().unwrap_err();
            assert!(refusal.contains(cause) && !refusal.contains("secret"), "{refusal}");
        }
    }
}
