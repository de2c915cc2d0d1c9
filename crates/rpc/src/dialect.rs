//! Which kind of client a request comes from.
//!
//! `cribwork-client` and TiKV's clients send the same messages but react differently to errors, and no way of reporting
//! an unknown outcome is safe for both. The gRPC user agent distinguishes them. See `docs/decisions/0036`.

use tonic::metadata::MetadataMap;

/// How a client interprets responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// `cribwork-client` and other nodes: they read every error field, and page through large responses. TiKV's Rust
    /// client has the same user agent. It only makes unary calls, and for those this dialect suits it too.
    Cribwork,
    /// client-java and unknown clients: they ignore some error fields, and treat a key error as a definite failure.
    Tikv,
    /// client-go: as [`Dialect::Tikv`], and it may ignore a leader hint.
    Go,
}

impl Dialect {
    /// The dialect of a client with this user agent. The first release of `cribwork-client` sent tonic's default.
    pub fn of(user_agent: &[u8]) -> Self {
        if user_agent.starts_with(b"cribwork") || user_agent.starts_with(b"tonic/") {
            Dialect::Cribwork
        } else if user_agent.split(|byte| *byte == b' ').any(|it| it.starts_with(b"grpc-go/")) {
            Dialect::Go
        } else {
            Dialect::Tikv
        }
    }

    /// The dialect of a call with this metadata. An in-process call has no user agent.
    pub fn of_call(metadata: &MetadataMap) -> Self {
        match metadata.get("user-agent") {
            Some(user_agent) => Self::of(user_agent.as_encoded_bytes()),
            None if metadata.contains_key("content-type") => Dialect::Tikv,
            None => Dialect::Cribwork,
        }
    }

    /// True if the client expects TiKV's own behaviour.
    pub fn is_tikv(self) -> bool {
        self != Dialect::Cribwork
    }
}

/// True if the client of a call stays correct when it sees raw-only ranges beside covering regions (decision 0066):
/// client-go, `tikv-python`, and TiKV's Rust client with its Python binding.
///
/// client-java does not: it takes a region's start for the start of a range deletion. Released versions of
/// `cribwork-client` refuse raw bounds, and the first of them sent only the version of tonic.
#[doc(hidden)]
pub fn accepts_raw_bounds(metadata: &MetadataMap) -> bool {
    let user_agent = metadata.get("user-agent").map_or(&[][..], |it| it.as_encoded_bytes());
    Dialect::of(user_agent) == Dialect::Go
        || user_agent.starts_with(b"grpc-python")
        || (user_agent.starts_with(b"tonic/") && !user_agent.starts_with(b"tonic/0.14."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_clients_are_shown_raw_bounds() {
        let accepts = |user_agent: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("user-agent", user_agent.parse().unwrap());
            accepts_raw_bounds(&metadata)
        };
        for known in ["grpc-go/1.54.0", "tonic/0.10.2", "grpc-python-asyncio/1.66.0 grpc-c/43.0.0"]
        {
            assert!(accepts(known), "{known}");
        }
        for other in ["grpc-java-netty/1.48.0", "tonic/0.14.9", "cribwork-client/0.1.0", "curl/8"] {
            assert!(!accepts(other), "{other}");
        }
    }

    #[test]
    fn the_first_product_in_the_user_agent_decides() {
        for ours in ["tonic/0.14.9", "cribwork-client/0.1.0 tonic/0.14.9"] {
            assert_eq!(Dialect::of(ours.as_bytes()), Dialect::Cribwork, "{ours}");
        }
        // A node that forwards a request appends its own.
        assert_eq!(Dialect::of(b"grpc-go/1.54.0 tonic/0.14.9"), Dialect::Go);
        for other in ["grpc-java-netty/1.48.0", ""] {
            assert_eq!(Dialect::of(other.as_bytes()), Dialect::Tikv, "{other}");
        }
    }
}
