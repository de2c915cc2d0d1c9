//! The fields of an X.509 certificate, and the names that have a special meaning.

use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Name, X509Version};

use crate::TlsError;

/// The common name of every node certificate.
pub const NODE: &str = "node";
/// The user that has all rights.
pub const ROOT: &str = "root";
/// The name of a client without a certificate.
pub const ANONYMOUS: &str = "anonymous";

/// X.509's limit for a common name.
const NAME_BYTES_MAX: usize = 64;

/// Checks that `name` is safe as a part of a file name.
///
/// # Errors
/// [`TlsError::Invalid`], with the rule.
pub fn check_user_name(name: &str) -> Result<(), TlsError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed) {
        true => Ok(()),
        false => Err(TlsError::Invalid(format!(
            "{name:?} is not a user name: use 1 to {NAME_BYTES_MAX} ASCII letters, digits or . _ @ -"
        ))),
    }
}

/// What a certificate says. Parsing does not verify it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The subject's common name; empty if it has none.
    pub name: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The serial number in lower-case hexadecimal, without leading zeros.
    pub serial: String,
    /// The start of its validity, in Unix seconds.
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// The DNS names and IP addresses that it is for.
    pub hosts: Vec<String>,
    /// True if it may sign certificates.
    pub is_authority: bool,
}

impl CertificateInfo {
    /// Parses a certificate in DER.
    ///
    /// # Errors
    /// [`TlsError::Invalid`] if it is malformed, or its name is ambiguous.
    pub fn parse(der: &[u8]) -> Result<Self, TlsError> {
        let invalid = |why: &dyn std::fmt::Display| {
            TlsError::Invalid(format!("the certificate is malformed: {why}"))
        };
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| invalid(&error))?;
        let name = match parsed.subject().iter_common_name().collect::<Vec<_>>()[..] {
            // Only an etcd port accepts these as a client's certificate. As in Go, the last common name counts.
            _ if parsed.is_ca() || parsed.version() == X509Version::V1 => {
                authority_name(parsed.subject()).unwrap_or_default()
            }
            [] => String::new(),
            [name] => name.as_str().map_err(|error| invalid(&error))?.to_owned(),
            _ => return Err(invalid(&"it has several common names")),
        };
        let names = parsed.subject_alternative_name().map_err(|error| invalid(&error))?;
        let names = names.iter().flat_map(|extension| &extension.value.general_names);
        Ok(Self {
            name,
            issuer: parsed.issuer().to_string(),
            serial: parsed.serial.to_str_radix(16),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            hosts: names.filter_map(host).collect(),
            is_authority: parsed.is_ca(),
        })
    }

    /// The end of its validity in RFC 3339.
    pub fn expiry(&self) -> String {
        rfc3339(self.not_after)
    }
}

pub(crate) fn rfc3339(unix_s: i64) -> String {
    const YEAR_10000: i64 = 253_402_300_800;
    let seconds = unix_s.clamp(0, YEAR_10000 - 1).unsigned_abs();
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

/// The last common name in `subject`, in whichever string type.
pub(crate) fn authority_name(subject: &X509Name<'_>) -> Option<String> {
    let value = subject.iter_common_name().last()?.attr_value();
    let bytes_per_character = match value.tag() {
        Tag::T61String => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return Some(String::from_utf8_lossy(value.data).into_owned()),
    };
    let character = |bytes: &[u8]| {
        let code = bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte));
        char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
    };
    Some(value.data.chunks(bytes_per_character).map(character).collect())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}
