//! The tokens that users get for their passwords.
//!
//! A token is `USER.EXPIRY.MAC`: the user's name in hexadecimal, Unix milliseconds, and an HMAC-SHA-256 of those two
//! fields. Its key is stored with the password in the policy. So every node can check a token, no node stores one, and
//! it ends with the password.

use std::borrow::Borrow;
use std::time::Duration;

use cribwork_proto::cribwork::security::{Password, Policy};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::change::password_of;

/// How long a token is valid. Clients log in again when theirs is refused.
pub const LIFETIME: Duration = Duration::from_secs(3600);
/// Length of a password's `token_key`.
pub const KEY_BYTES: usize = 32;
/// A longer token is refused unread. The longest name makes one of about 600 bytes.
const TOKEN_BYTES_MAX: usize = 1024;

fn mac(password: &Password, claims: &str) -> Option<Hmac<Sha256>> {
    let key = Some(&password.token_key[..]).filter(|key| key.len() == KEY_BYTES)?;
    Some(Hmac::<Sha256>::new_from_slice(key).ok()?.chain_update(claims))
}

/// A token that is valid for [`LIFETIME`] from `now_ms`; `None` if `password` has no valid key.
pub fn issue(password: &Password, now_ms: u64) -> Option<String> {
    let expiry_ms = now_ms.saturating_add(LIFETIME.as_millis() as u64);
    let claims = format!("{}.{expiry_ms}", hex::encode(&password.user));
    let tag = mac(password, &claims)?.finalize().into_bytes();
    Some(format!("{claims}.{}", hex::encode(&tag[..])))
}

/// The password for which `token` was issued, if the token is still valid.
pub fn verify<'p>(policy: &'p Policy, token: &[u8], now_ms: u64) -> Option<&'p Password> {
    let (password, expiry_ms) = open(token, |user| password_of(policy, user))?;
    (now_ms < expiry_ms).then_some(password)
}

/// The password and the expiry of a genuine token. `find` looks up a user's password.
pub(crate) fn open<P: Borrow<Password>>(
    token: &[u8],
    find: impl FnOnce(&str) -> Option<P>,
) -> Option<(P, u64)> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (claims, tag) = str::from_utf8(token).ok()?.rsplit_once('.')?;
    let (user, expiry_ms) = claims.split_once('.')?;
    let password = find(&String::from_utf8(hex::decode(user).ok()?).ok()?)?;
    mac(password.borrow(), claims)?.verify_slice(&hex::decode(tag).ok()?).ok()?;
    Some((password, expiry_ms.parse().ok()?))
}
