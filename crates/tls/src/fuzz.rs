//! Fuzzes the readers of PEM files and of certificates.

use cribwork_fuzz::{Shape, target};

use crate::CertificateInfo;
use crate::files::parse_chain;

/// A node's certificate and its authority. They are fixed, so that every run tries the same inputs.
const CHAIN: &str = "\
-----BEGIN CERTIFICATE-----
MIIBujCCAWCgAwIBAgICCrwwCgYIKoZIzj0EAwIwGTEXMBUGA1UEAwwOQ3JpYndv
cmsgbm9kZXMwHhcNMjYxMjI3MDkyNjAzWhcNMjcxMjI3MDkyNjAzWjAPMQ0wCwYD
VQQDDARub2RlMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEWswH3EWjJZdSgZj9
wNQB8x/DFDSW0QYpxWydz0rO2UNY/0EmT8esKFNES0xIrHg8HIjeAH/tAWwaCU4c
iWhDpaOBoTCBnjAdBgNVHQ4EFgQU6pWA4AkTnIXsXZ25iKyLmLdhOgYwHwYDVR0j
BBgwFoAUWA71tobqW0kHniGbl4T8xf/qpPswDAYDVR0TAQH/BAIwADAvBgNVHREE
KDAmggxub2RlLmV4YW1wbGWHBH8AAAGHEAAAAAAAAAAAAAAAAAAAAAEwHQYDVR0l
BBYwFAYIKwYBBQUHAwEGCCsGAQUFBwMCMAoGCCqGSM49BAMCA0gAMEUCIQD8CLob
gwEK3bG9dj1+HwQEi18e89Pdo2dWUn/spHWkAwIgVoWZSEndsE+X5JITCsG7YvYc
lxbzJWp3Lt4NNuVbFXw=
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
MIIBdDCCARqgAwIBAgIBATAKBggqhkjOPQQDAjAZMRcwFQYDVQQDDA5Dcmlid29y
ayBub2RlczAeFw0yNjEyMjcwOTI2MDNaFw0zNjEyMjQwOTI2MDNaMBkxFzAVBgNV
BAMMDkNyaWJ3b3JrIG5vZGVzMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAElEva
HGe1wJI+OpfbkUzxaHNAOfyCIpJHbSp+8jNKTq+ONQJKuP6uHubHuT5MOsDL7Xw6
pda57JscHcRFtbUnyqNTMFEwHQYDVR0OBBYEFFgO9baG6ltJB54hm5eE/MX/6qT7
MB8GA1UdIwQYMBaAFFgO9baG6ltJB54hm5eE/MX/6qT7MA8GA1UdEwEB/wQFMAMB
Af8wCgYIKoZIzj0EAwIDSAAwRQIhAM1uHZmvH2IXHDO/lrKhuksMLAusfzydEgrD
GbnxcHv6AiAaYFH8QxUZg8wedwdMg5JEG/VYqzDdphJmUBgOCrS+XA==
-----END CERTIFICATE-----
";

#[test]
fn pem_chains() {
    let seeds = [CHAIN.to_owned(), CHAIN.replace('\n', "\r\n"), format!("a comment\n{CHAIN}")];
    let words = ["-----BEGIN CERTIFICATE-----\n", "-----END CERTIFICATE-----\n", "PRIVATE KEY"];
    target("pem_chains").seeds(seeds).words(words).run(|bytes| {
        let parsed = parse_chain(bytes);
        if let Ok(chain) = &parsed {
            assert!(!chain.is_empty());
            // A rotation appends one file to another.
            if bytes.ends_with(b"\n") {
                let twice = [chain.as_slice(), chain.as_slice()].concat();
                assert_eq!(parse_chain(&bytes.repeat(2)), Ok(twice));
            }
        }
        Shape::decoded(&parsed, Vec::len)
    });
}

#[test]
fn certificates() {
    let seeds = parse_chain(CHAIN.as_bytes()).unwrap();
    let node = CertificateInfo::parse(&seeds[0]).unwrap();
    assert_eq!((node.name.as_str(), node.serial.as_str()), ("node", "abc"));
    assert_eq!(node.hosts, ["node.example", "127.0.0.1", "::1"]);
    // The identifiers of a common name and of alternative names, and the last time that X.509 can express.
    let words: [&[u8]; 3] =
        [b"\x06\x03\x55\x04\x03", b"\x06\x03\x55\x1d\x11", b"\x18\x0f99991231235959Z"];
    // A name of two bytes becomes a structure of over a hundred, in a vector that doubles.
    target("certificates").seeds(seeds).words(words).memory_per_byte(256).run(|bytes| {
        let parsed = CertificateInfo::parse(bytes);
        if let Ok(info) = &parsed {
            // Revocations compare serial numbers as text.
            assert!(info.serial.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')));
            assert!(info.serial == "0" || !info.serial.starts_with('0'));
            assert!(humantime::parse_rfc3339(&info.expiry()).is_ok());
        }
        Shape::decoded(&parsed, |info| info.hosts.len())
    });
}
