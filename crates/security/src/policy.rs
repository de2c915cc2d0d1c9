//! The rules of the security policy. They are pure functions.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::change::password_of;
use cribwork_auth::rules::Rule;
use cribwork_auth::{ANONYMOUS, AuthMode};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{CertificateId, Password, Policy, TlsLevel, User};
use cribwork_rpc::ServerError;
use cribwork_tls::CertificateInfo;
use prost::Message;
use tonic::Code;

/// Maximum number of revocations. Every node holds all of them.
const REVOKED_MAX: usize = 4096;
/// Length limits of a revocation. RFC 5280 allows serial numbers of 20 bytes.
const SERIAL_DIGITS_MAX: usize = 64;
const ISSUER_BYTES_MAX: usize = 512;
/// Size limit of the users, roles and passwords together. With all revocations and quotas added, the policy still fits
/// the 4 MiB of a message between nodes.
const ACCOUNTS_BYTES_MAX: usize = 1 << 20;

/// How a caller has identified itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credentials {
    Plaintext,
    /// TLS without a client certificate.
    Anonymous,
    User,
    Node,
}

impl Credentials {
    pub fn has_certificate(self) -> bool {
        matches!(self, Credentials::User | Credentials::Node)
    }
}

/// The user of a request's valid token, as a request extension.
#[derive(Clone)]
pub struct TokenUser {
    pub name: Arc<str>,
    token_key: Bytes,
}

impl TokenUser {
    pub fn of(password: &Password) -> Self {
        Self { name: password.user.as_str().into(), token_key: password.token_key.clone() }
    }

    /// True if `policy` no longer has the password for which the token was issued.
    pub fn has_ended(&self, policy: &Policy) -> bool {
        password_of(policy, &self.name).is_none_or(|it| it.token_key != self.token_key)
    }
}

/// An error with its own code and hint.
pub fn refusal(grpc: Code, code: &str, message: impl Into<String>, hint: &str) -> ServerError {
    let (code, hint) = (code.to_owned(), hint.to_owned());
    ServerError::Remote { grpc, code, message: message.into(), hint }
}

/// Decides whether the TLS level admits a call.
pub(crate) fn admit(level: TlsLevel, rule: Rule, caller: Credentials) -> Result<(), ServerError> {
    let is_required = level >= TlsLevel::Required;
    match (rule, caller) {
        (Rule::Open, _) | (_, Credentials::Node) => Ok(()),
        (_, Credentials::Plaintext) if is_required => Err(refusal(
            Code::Unauthenticated,
            "CW-TLS-REQUIRED",
            "this node requires TLS, and the connection is plaintext",
            "pass --certs-dir and --user, or configure the client with ca.crt and a user's certificate and key",
        )),
        (_, Credentials::Anonymous) if is_required => Err(refusal(
            Code::Unauthenticated,
            "CW-TLS-NO-CERTIFICATE",
            "this node requires a client certificate, and none was sent",
            "create one with `cribwork cert user NAME`, and pass --user NAME",
        )),
        (Rule::Node, _) if level >= TlsLevel::Peers => Err(refusal(
            Code::PermissionDenied,
            "CW-TLS-NOT-A-NODE",
            "this call needs TLS with a node certificate",
            "start every node with --certs-dir, and a new node without --tls accept",
        )),
        _ => Ok(()),
    }
}

/// The policy's level. One that only a later build knows counts as the strictest.
pub fn level_of(policy: &Policy) -> TlsLevel {
    TlsLevel::try_from(policy.tls).unwrap_or(TlsLevel::Required)
}

/// The level as a value of the setting `tls`.
pub fn level_name(level: TlsLevel) -> &'static str {
    match level {
        TlsLevel::Off => "off",
        TlsLevel::Accept | TlsLevel::Dial => "accept",
        TlsLevel::Peers => "peers",
        TlsLevel::Required => "required",
    }
}

/// Parses a value of the setting `tls`.
pub fn parse_level(text: &str) -> Result<TlsLevel, ServerError> {
    let mut levels =
        [TlsLevel::Off, TlsLevel::Accept, TlsLevel::Peers, TlsLevel::Required].into_iter();
    levels.find(|level| text.trim().eq_ignore_ascii_case(level_name(*level))).ok_or_else(|| {
        ServerError::Invalid(format!("tls: {text:?} is not off, accept, peers or required"))
    })
}

/// The mode as a value of the setting `auth`.
pub fn mode_name(mode: AuthMode) -> &'static str {
    match mode {
        AuthMode::Off => "off",
        AuthMode::Trial => "trial",
        AuthMode::On => "on",
    }
}

/// Parses a value of the setting `auth`.
pub fn parse_mode(text: &str) -> Result<AuthMode, ServerError> {
    let mut modes = [AuthMode::Off, AuthMode::Trial, AuthMode::On].into_iter();
    let found = modes.find(|mode| text.trim().eq_ignore_ascii_case(mode_name(*mode)));
    found.ok_or_else(|| ServerError::Invalid(format!("auth: {text:?} is not off, trial or on")))
}

pub fn id_of(certificate: &CertificateInfo) -> CertificateId {
    CertificateId { serial: certificate.serial.clone(), issuer: certificate.issuer.clone() }
}

/// True if the revocation `entry` applies to the certificate with this serial number and issuer.
pub fn revokes(entry: &CertificateId, serial: &str, issuer: &str) -> bool {
    entry.serial == serial && (entry.issuer.is_empty() || entry.issuer == issuer)
}

/// Normalises a serial number, as openssl or a browser prints it.
pub fn parse_serial(text: &str) -> Result<String, ServerError> {
    let lower = text.trim().to_ascii_lowercase();
    let digits = lower.trim_start_matches("0x").replace([':', ' '], "");
    if !(1..=SERIAL_DIGITS_MAX).contains(&digits.len())
        || !digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    {
        let why = format!("a serial number has 1 to {SERIAL_DIGITS_MAX} hexadecimal digits");
        return Err(ServerError::Invalid(why));
    }
    Ok(format!("{:0>1}", digits.trim_start_matches('0')))
}

/// The policy as users may see it.
pub fn without_secrets(policy: Policy) -> Policy {
    Policy { passwords: Vec::new(), ..policy }
}

/// The size of what can give access. Quotas do not count, nor does the entry that a quota creates for `anonymous`.
fn accounts_bytes(policy: &Policy) -> usize {
    let users = policy.users.iter().filter(|it| it.name != ANONYMOUS || !it.roles.is_empty());
    let accounts = Policy {
        users: users.map(|it| User { rate_max: 0, connections_max: 0, ..it.clone() }).collect(),
        roles: policy.roles.clone(),
        passwords: policy.passwords.clone(),
        ..Policy::default()
    };
    accounts.encoded_len()
}

/// Refuses growth beyond `ACCOUNTS_BYTES_MAX`. A change that takes access away never counts as growth.
pub fn check_growth(base: &Policy, next: &Policy) -> Result<(), ServerError> {
    let bytes = accounts_bytes(next);
    if bytes <= ACCOUNTS_BYTES_MAX || bytes <= accounts_bytes(base) {
        return Ok(());
    }
    Err(refusal(
        Code::FailedPrecondition,
        "CW-SECURITY-REFUSED",
        format!(
            "users, roles and passwords would take {bytes} bytes, and the limit is {ACCOUNTS_BYTES_MAX}"
        ),
        "delete unused users, roles or grants, or use shorter names and prefixes",
    ))
}

/// The policy after `change`, with the same version.
pub fn changed(policy: &Policy, change: &Change) -> Result<Policy, ServerError> {
    let mut next = policy.clone();
    apply(&mut next, change)?;
    Ok(next)
}

/// Makes `change` in place. After an error the policy must be discarded.
pub fn apply(next: &mut Policy, change: &Change) -> Result<(), ServerError> {
    match change {
        Change::Tls(level) => {
            next.tls = *level;
            // Below this level any client can pose as a node, and read the hashes and the keys of tokens.
            if level_of(next) < TlsLevel::Peers {
                next.passwords.clear();
            }
        }
        Change::Revoke(id) if id.issuer.len() > ISSUER_BYTES_MAX => {
            let why =
                format!("the issuer's name is longer than {ISSUER_BYTES_MAX} bytes: use --serial");
            return Err(ServerError::Invalid(why));
        }
        Change::Revoke(id) if next.revoked.contains(id) => {}
        Change::Revoke(_) if next.revoked.len() >= REVOKED_MAX => {
            return Err(ServerError::Invalid(format!(
                "{REVOKED_MAX} certificates are revoked already: remove expired ones with --undo"
            )));
        }
        Change::Revoke(id) => next.revoked.push(id.clone()),
        Change::Reinstate(serial) => next.revoked.retain(|entry| entry.serial != *serial),
        other => cribwork_auth::change::apply(next, other)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::security::{UserQuota, UserRole};

    use super::*;

    #[test]
    fn a_full_policy_can_still_take_access_away() {
        let name = |number: usize| format!("{number:064}");
        let user = |number: usize| User {
            name: name(number),
            roles: (0..64).map(name).collect(),
            ..User::default()
        };
        let with_users =
            |count: usize| Policy { users: (0..count).map(user).collect(), ..Policy::default() };
        let allows = |policy: &Policy, change: &Change| {
            check_growth(policy, &changed(policy, change).unwrap()).is_ok()
        };
        let (roomy, full) = (with_users(240), with_users(250));
        for change in [Change::CreateUser("new".into()), Change::CreateRole("new".into())] {
            assert!(allows(&roomy, &change) && !allows(&full, &change), "{change:?}");
        }
        let quota = |user: String| {
            Change::SetQuota(UserQuota { user, rate_max: Some(1), connections_max: Some(1) })
        };
        for change in [
            Change::DeleteUser(name(0)),
            Change::RevokeRole(UserRole { user: name(0), role: name(0) }),
            Change::Revoke(CertificateId { serial: "1".into(), issuer: "a".into() }),
            Change::Auth(AuthMode::On.into()),
            Change::Tls(TlsLevel::Required.into()),
            quota(name(0)),
            quota(ANONYMOUS.to_owned()),
        ] {
            assert!(allows(&full, &change), "{change:?}");
        }
    }

    #[test]
    fn the_largest_policy_fits_a_message() {
        let id = CertificateId {
            serial: "f".repeat(SERIAL_DIGITS_MAX),
            issuer: "a".repeat(ISSUER_BYTES_MAX),
        };
        let revocations = Policy { revoked: vec![id; REVOKED_MAX], ..Policy::default() };
        // For the quotas, and the other fields of the message.
        let spare = 512 << 10;
        assert!(revocations.encoded_len() + ACCOUNTS_BYTES_MAX + spare <= 4 << 20);
    }

    #[test]
    fn each_level_admits_exactly_its_callers() {
        let admitted = |level, rule| {
            let callers = [
                Credentials::Plaintext,
                Credentials::Anonymous,
                Credentials::User,
                Credentials::Node,
            ];
            callers.map(|caller| admit(level, rule, caller).is_ok())
        };
        for level in [TlsLevel::Off, TlsLevel::Accept, TlsLevel::Dial] {
            assert_eq!(admitted(level, Rule::Node), [true; 4]);
        }
        assert_eq!(admitted(TlsLevel::Peers, Rule::User), [true; 4]);
        assert_eq!(admitted(TlsLevel::Peers, Rule::Node), [false, false, false, true]);
        assert_eq!(admitted(TlsLevel::Required, Rule::Open), [true; 4]);
        assert_eq!(admitted(TlsLevel::Required, Rule::User), [false, false, true, true]);
        assert_eq!(admitted(TlsLevel::Required, Rule::Node), [false, false, false, true]);
        assert_eq!(level_of(&Policy { tls: 99, ..Policy::default() }), TlsLevel::Required);
    }

    #[test]
    fn passwords_end_below_the_level_peers() {
        let policy = Policy { passwords: vec![Default::default()], ..Policy::default() };
        let kept =
            |level: TlsLevel| changed(&policy, &Change::Tls(level.into())).unwrap().passwords.len();
        let levels = [TlsLevel::Off, TlsLevel::Dial, TlsLevel::Peers, TlsLevel::Required];
        assert_eq!(levels.map(kept), [0, 0, 1, 1]);
    }

    #[test]
    fn serial_numbers_have_one_form() {
        for (text, serial) in [("0A:1b", "a1b"), (" 0x00FF\r", "ff"), ("00", "0")] {
            assert_eq!(parse_serial(text).unwrap(), serial);
        }
        for text in ["", "xyz", "-1", &"f".repeat(65)] {
            assert!(parse_serial(text).is_err(), "{text}");
        }
    }

    #[test]
    fn revocations_are_idempotent_and_bounded() {
        let id = |serial: usize| CertificateId { serial: serial.to_string(), issuer: "a".into() };
        let full = Policy { revoked: (0..REVOKED_MAX).map(id).collect(), ..Policy::default() };
        assert_eq!(changed(&full, &Change::Revoke(id(7))).unwrap(), full);
        assert!(changed(&full, &Change::Revoke(id(REVOKED_MAX))).is_err());
        let rest = changed(&full, &Change::Reinstate("7".into())).unwrap().revoked;
        assert_eq!((rest.len(), rest.contains(&id(7))), (REVOKED_MAX - 1, false));
        assert!(revokes(&id(7), "7", "a") && !revokes(&id(7), "7", "b"));
    }
}
