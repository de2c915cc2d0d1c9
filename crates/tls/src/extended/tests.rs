//! The verification of copied certificates. `tests/clients/etcd/test_certificates.py` has real handshakes.

use std::path::Path;
use std::time::Duration;

use cribwork_fuzz::{Shape, target};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use webpki::KeyUsage;

use super::trust::Trust;
use crate::CertificateInfo;
use crate::files::parse_chain;

/// A certificate of version 1 that lasts 10 days, and its authority, which lasts 20.
const CHAIN: &str = "\
-----BEGIN CERTIFICATE-----
MIIBAjCBqQIBATAKBggqhkjOPQQDAjANMQswCQYDVQQDDAJjYTAeFw0yNjEyMzEw
OTQ5MTJaFw0yNzAxMTAwOTQ5MTJaMA4xDDAKBgNVBAMMA2FwcDBZMBMGByqGSM49
AgEGCCqGSM49AwEHA0IABDj8S8aBbptP6nOxY4pQ9EkC9hyMgcl+QU97ucvXhQHQ
yXwXrexcD8OdJDCH7/XcSZNBbAgNbUdxvWn5tk1lNWAwCgYIKoZIzj0EAwIDSAAw
RQIgTVjDJ9fW5amD4goot9hD1dxKlpfwTih3PzDWtzUFFUICIQDG65VyxrpbRutG
PXssmgxPeLsprjFapeC+wooZkEjWDw==
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
MIIBbzCCARWgAwIBAgIUIFN9BoNRiTmNoX9dvmAb6WdLLKcwCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCY2EwHhcNMjYxMjMxMDk0OTEyWhcNMjcwMTIwMDk0OTEyWjAN
MQswCQYDVQQDDAJjYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABBS+ua+Y2k0H
1DBb2Crhb2Ieq6VgCgdfqQZpAJpFr/IYI9N71PkQ/sfBvk9b1zDBIul29ejCkAEa
aceSxqILGaajUzBRMB0GA1UdDgQWBBSOYkE8oNtf2gROPZ/kG1Gh7eF2CzAfBgNV
HSMEGDAWgBSOYkE8oNtf2gROPZ/kG1Gh7eF2CzAPBgNVHRMBAf8EBTADAQH/MAoG
CCqGSM49BAMCA0gAMEUCIFor+nwYjBxWywjXrgDcwaUC64URI8ixUf321Lp1Dp43
AiEA7Z+Qf4wha0f5kL0/GSiDv/Phjzj+1BIeso/lClYAEsk=
-----END CERTIFICATE-----
";

/// Verifies a client's certificate `day` days after [`CHAIN`] was issued.
fn verify(der: &[u8], day: i64) -> Result<(), CertificateError> {
    let chain = parse_chain(CHAIN.as_bytes()).unwrap();
    let now = CertificateInfo::parse(&chain[0]).unwrap().not_before + day * 86_400;
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now as u64));
    let trust = Trust::new(Path::new("ca.crt"), &chain[1..]).unwrap();
    trust.verify(&der.into(), &[], KeyUsage::client_auth(), now).map(drop)
}

#[test]
fn a_copied_certificate_keeps_its_dates_and_its_signature() {
    for der in parse_chain(CHAIN.as_bytes()).unwrap() {
        assert_eq!(verify(&der, 1), Ok(()));
        assert_eq!(verify(&der, -1), Err(CertificateError::NotValidYet));
        assert_eq!(verify(&der, 21), Err(CertificateError::Expired));
        // The first bytes are the outer header, which no signature covers.
        for at in 4..der.len() {
            let mut changed = der.to_vec();
            changed[at] ^= 1;
            assert!(verify(&changed, 1).is_err(), "a forged certificate was accepted: byte {at}");
        }
    }
}

mod fuzz {
    use super::*;

    #[test]
    fn copied_certificates() {
        let seeds = parse_chain(CHAIN.as_bytes()).unwrap();
        let issued: Vec<_> = seeds.iter().map(|der| CertificateInfo::parse(der)).collect();
        target("copied_certificates").seeds(seeds).memory_per_byte(256).run(|bytes| {
            let verified = verify(bytes, 1);
            assert!(verified.is_err() || issued.contains(&CertificateInfo::parse(bytes)));
            Shape::of(&verified.map_err(|error| format!("{:.32}", error.to_string())))
        });
    }
}
