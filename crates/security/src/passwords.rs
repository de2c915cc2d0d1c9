//! [`Passwords`]: hashes and verifies passwords: the cluster's with Argon2id, and a namespace's with bcrypt, as etcd.
//!
//! A hash takes tens of milliseconds and 19 MiB, and any client can ask for one. So a node computes one at a time, and
//! client hosts take turns. After a few wrong passwords, a host must pause before it tries the same user again. Other
//! hosts need not, so that an attacker cannot lock a user out.
//!
//! Clients that restart together usually share a user, so a node remembers a right password for a minute. It looks that
//! up only when the login has its turn. Otherwise an attacker could test guesses without waiting for a hash.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use bytes::Bytes;
use cribwork_auth::token;
use cribwork_proto::cribwork::security::Password;
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::{Admission, Lane, Permit, Requester, SenderName};
use cribwork_types::{Runtime, RuntimeExt};
use hmac::{Hmac, KeyInit, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use subtle::ConstantTimeEq;

/// Length limit of a password.
const PASSWORD_BYTES_MAX: usize = 1024;
/// Length limit of a user's name: 64 characters in UTF-8.
const NAME_BYTES_MAX: usize = 256;
/// The cost of new hashes, as OWASP recommends it.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// A restored hash may take this many times the memory, and the passes, of a new one.
const COST_FACTOR_MAX: u32 = 8;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;
/// The cost of new bcrypt hashes: etcd's default.
const BCRYPT_COST: u32 = 10;
/// Each step doubles the time for which a hash occupies the worker.
const BCRYPT_COST_MAX: u32 = 14;
/// Wrong passwords in a row that cause no pause.
const FREE_FAILURES: u32 = 3;
/// The pause doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Failures are forgotten this long after the last one.
const FAILURES_KEPT: Duration = Duration::from_secs(600);
/// Pairs of host and user whose failures are counted. The pair with the fewest makes room.
const FAILURES_MAX: usize = 4096;
/// A right password needs no hash for this long after its last one.
const VERIFIED_KEPT: Duration = Duration::from_secs(60);
/// Right passwords that are remembered. A node computes hardly more hashes in that time.
const VERIFIED_MAX: usize = 1024;

/// The result of an attempt to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Right,
    Wrong,
    /// The password was not checked, because the host must pause for this long.
    TooSoon(Duration),
}

type Attempt = (IpAddr, String);

/// The number of wrong passwords in a row, and the time of the last.
#[derive(Default)]
struct Failures(BTreeMap<Attempt, (u32, Duration)>);

impl Failures {
    /// How much of its pause `attempt` has left.
    fn pause(&self, attempt: &Attempt, now: Duration) -> Option<Duration> {
        let (count, at) = *self.0.get(attempt)?;
        let factor = 2u32.saturating_pow(count.checked_sub(FREE_FAILURES + 1)?);
        let end = at + PAUSE_MIN.saturating_mul(factor).min(PAUSE_MAX);
        (now < end).then(|| end - now)
    }

    fn add(&mut self, attempt: Attempt, now: Duration) {
        self.0.retain(|_, (_, at)| now < *at + FAILURES_KEPT);
        if self.0.len() >= FAILURES_MAX && !self.0.contains_key(&attempt) {
            let least = self.0.iter().min_by_key(|(_, it)| **it).map(|(key, _)| key.clone());
            least.into_iter().for_each(|key| _ = self.0.remove(&key));
        }
        let (count, at) = self.0.entry(attempt).or_default();
        (*count, *at) = (count.saturating_add(1), now);
    }
}

/// A keyed digest of a stored hash and a password. A new password has a new salt, so no old digest matches it.
type Digest = [u8; HASH_BYTES];

/// The passwords that were right a short time ago, and when each one is forgotten.
#[derive(Default)]
struct Verified {
    /// Random, and never stored. It is empty until the first login.
    key: Bytes,
    until: BTreeMap<Digest, Duration>,
}

impl Verified {
    fn digest(&mut self, stored: &[u8], text: &str) -> Result<Digest, ServerError> {
        if self.key.is_empty() {
            self.key = secret(HASH_BYTES)?;
        }
        let mac = Hmac::<Sha256>::new_from_slice(&self.key).map_err(cannot_hash)?;
        let mac = mac.chain_update(stored.len().to_be_bytes()).chain_update(stored);
        Ok(mac.chain_update(text).finalize().into_bytes().into())
    }

    fn contains(&self, digest: &Digest, now: Duration) -> bool {
        self.until.get(digest).is_some_and(|until| now < *until)
    }

    fn add(&mut self, digest: Digest, now: Duration) {
        self.until.retain(|_, until| now < *until);
        if self.until.len() < VERIFIED_MAX {
            self.until.insert(digest, now + VERIFIED_KEPT);
        }
    }
}

fn cannot_hash(error: impl Display) -> ServerError {
    ServerError::Config(format!("cannot hash a password: {error}"))
}

/// A node's password worker.
pub struct Passwords {
    runtime: Arc<dyn Runtime>,
    admission: Arc<Admission>,
    failures: Mutex<Failures>,
    verified: Mutex<Verified>,
}

/// Random bytes from the operating system. Those of [`Runtime`] are not secret.
pub fn secret(length: usize) -> Result<Bytes, ServerError> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).map_err(|error| {
        ServerError::Config(format!("the system has no random numbers: {error}"))
    })?;
    Ok(bytes.into())
}

/// Checks a password from a backup, and gives it a new token key. Tokens of the backup's cluster are not valid here.
pub fn adopted(password: Password) -> Result<Password, ServerError> {
    let is_sound = password.hash.len() == HASH_BYTES
        && password.salt.len() == SALT_BYTES
        && (Params::MIN_M_COST..=MEMORY_KIB * COST_FACTOR_MAX).contains(&password.memory_kib)
        && (1..=PASSES * COST_FACTOR_MAX).contains(&password.passes);
    if !is_sound {
        let why = format!("the password of user {:?} is not a valid hash", password.user);
        return Err(ServerError::Invalid(why));
    }
    Ok(Password { token_key: secret(token::KEY_BYTES)?, ..password })
}

/// Checks that `hash` is a bcrypt hash that a node verifies, and returns it as text.
pub fn checked_bcrypt(hash: &[u8]) -> Result<&str, ServerError> {
    let is_sound = |text: &&str| {
        text.parse::<bcrypt::HashParts>().is_ok_and(|it| it.get_cost() <= BCRYPT_COST_MAX)
    };
    str::from_utf8(hash).ok().filter(is_sound).ok_or_else(|| {
        ServerError::Invalid(format!(
            "the password's hash is not bcrypt with a cost of at most {BCRYPT_COST_MAX}: set the password itself"
        ))
    })
}

fn with_salt(salt: Bytes) -> Password {
    Password { salt, memory_kib: MEMORY_KIB, passes: PASSES, ..Password::default() }
}

/// Hashes `text` with the salt and the cost of `like`.
fn argon2id(text: &str, like: &Password) -> Result<Vec<u8>, argon2::Error> {
    let params = Params::new(like.memory_kib, like.passes, 1, Some(HASH_BYTES))?;
    let (argon2, mut hash) =
        (Argon2::new(Algorithm::Argon2id, Version::V0x13, params), vec![0; HASH_BYTES]);
    argon2.hash_password_into(text.as_bytes(), &like.salt, &mut hash)?;
    Ok(hash)
}

/// The client that asks for a hash.
#[derive(Clone, Copy)]
pub struct Origin {
    pub host: IpAddr,
    /// When it gives up, by the runtime's clock.
    pub deadline: Option<Duration>,
}

impl From<IpAddr> for Origin {
    fn from(host: IpAddr) -> Self {
        Self { host, deadline: None }
    }
}

impl Passwords {
    pub(super) fn new(admission: Arc<Admission>, runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, admission, failures: Mutex::default(), verified: Mutex::default() }
    }

    /// Waits until no other hash is computed, and `origin` has its turn for `text`.
    async fn turn(&self, origin: Origin, text: &str) -> Result<Arc<Permit>, ServerError> {
        let mut requester = Requester::new(self.admission.sender(SenderName::Host(origin.host)));
        requester.deadline = origin.deadline;
        Ok(Arc::new(self.admission.admit(&requester, Lane::Password, text.len()).await?))
    }

    async fn compute<T: Send + 'static, E: Display + Send + 'static>(
        &self,
        turn: Arc<Permit>,
        hash: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, ServerError> {
        // The job holds the turn, because it continues if the request is cancelled.
        let job = move || {
            let _turn = turn;
            hash()
        };
        self.runtime.blocking(job).await.map_err(cannot_hash)
    }

    /// True if `text` was right for the `stored` hash a short time ago, or else if `matches` accepts it.
    async fn check<E: Display + Send + 'static>(
        &self,
        turn: &Arc<Permit>,
        stored: &[u8],
        text: String,
        matches: impl FnOnce(&str) -> Result<bool, E> + Send + 'static,
    ) -> Result<bool, ServerError> {
        let digest = self.verified.lock().digest(stored, &text)?;
        if self.verified.lock().contains(&digest, self.runtime.now()) {
            return Ok(true);
        }
        let is_right = self.compute(turn.clone(), move || matches(&text)).await?;
        if is_right {
            self.verified.lock().add(digest, self.runtime.now());
        }
        Ok(is_right)
    }

    /// The stored form of a new password, without its user.
    pub async fn hash(&self, origin: Origin, text: String) -> Result<Password, ServerError> {
        if text.len() > PASSWORD_BYTES_MAX {
            let why = format!("a password has at most {PASSWORD_BYTES_MAX} bytes");
            return Err(ServerError::Invalid(why));
        }
        let turn = self.turn(origin, &text).await?;
        let (like, token_key) = (with_salt(secret(SALT_BYTES)?), secret(token::KEY_BYTES)?);
        let hash = move || {
            argon2id(&text, &like).map(|it| Password { hash: it.into(), token_key, ..like })
        };
        self.compute(turn, hash).await
    }

    /// The stored form of a new password of a namespace's user.
    pub async fn hash_bcrypt(&self, origin: Origin, text: String) -> Result<Bytes, ServerError> {
        let turn = self.turn(origin, &text).await?;
        let parts = self.compute(turn, move || bcrypt::hash_with_result(text, BCRYPT_COST)).await?;
        Ok(parts.format_for_version(bcrypt::Version::TwoA).into())
    }

    /// Checks `text` against the `stored` hash of a namespace's user, and takes as long if that is empty. As in etcd,
    /// wrong passwords cause no pause: behind a proxy, all clients have one address.
    pub async fn verify_bcrypt(
        &self,
        origin: Origin,
        text: String,
        stored: &[u8],
    ) -> Result<bool, ServerError> {
        if stored.is_empty() {
            return self.hash_bcrypt(origin, text).await.map(|_| false);
        }
        let (hash, turn) = (checked_bcrypt(stored)?.to_owned(), self.turn(origin, &text).await?);
        self.check(&turn, stored, text, move |text| bcrypt::verify(text, &hash)).await
    }

    /// Checks `text` against the `stored` password of `user`. Without one it takes as long, so that the response does
    /// not tell which users exist.
    pub(crate) async fn verify(
        &self,
        origin: Origin,
        user: &str,
        text: String,
        stored: Option<&Password>,
    ) -> Result<Verdict, ServerError> {
        if text.len() > PASSWORD_BYTES_MAX || user.len() > NAME_BYTES_MAX {
            return Ok(Verdict::Wrong);
        }
        let (turn, attempt) = (self.turn(origin, &text).await?, (origin.host, user.to_owned()));
        let pause = self.failures.lock().pause(&attempt, self.runtime.now());
        if let Some(pause) = pause {
            return Ok(Verdict::TooSoon(pause));
        }
        let like = stored.cloned().unwrap_or_else(|| with_salt(vec![0; SALT_BYTES].into()));
        let hash = like.hash.clone();
        // Without a stored password, `like.hash` is empty, and equals no hash.
        let matches =
            move |text: &str| argon2id(text, &like).map(|it| it[..].ct_eq(&like.hash[..]).into());
        let is_right = self.check(&turn, &hash, text, matches).await?;
        let mut failures = self.failures.lock();
        if is_right {
            failures.0.remove(&attempt);
            return Ok(Verdict::Right);
        }
        failures.add(attempt, self.runtime.now());
        Ok(Verdict::Wrong)
    }
}

#[cfg(test)]
mod tests {
    use cribwork_runtime::TokioRuntime;

    use super::*;

    fn host(number: usize) -> IpAddr {
        IpAddr::from((number as u32).to_be_bytes())
    }

    fn passwords() -> Passwords {
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        Passwords::new(Admission::new(Default::default(), runtime.clone()), runtime)
    }

    #[tokio::test]
    async fn only_the_right_password_passes() {
        let passwords = passwords();
        let one = passwords.hash(host(1).into(), "right".into()).await.unwrap();
        let other = passwords.hash(host(1).into(), "right".into()).await.unwrap();
        assert!(one.hash != other.hash && one.token_key != other.token_key);
        let verify =
            |text: &str, stored| passwords.verify(host(1).into(), "alice", text.to_owned(), stored);
        assert_eq!(verify("wrong", Some(&one)).await.unwrap(), Verdict::Wrong);
        assert_eq!(verify("", None).await.unwrap(), Verdict::Wrong);
        assert_eq!(verify("right", Some(&one)).await.unwrap(), Verdict::Right);
        assert!(passwords.failures.lock().0.is_empty());
        assert!(passwords.hash(host(1).into(), "x".repeat(PASSWORD_BYTES_MAX + 1)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_recent_right_password_needs_no_hash() {
        let passwords = passwords();
        let turn = passwords.turn(host(1).into(), "").await.unwrap();
        let check = async |stored: &str, text: &str, hashed: bool| {
            let matches = move |_: &str| Ok::<_, String>(hashed);
            passwords.check(&turn, stored.as_bytes(), text.to_owned(), matches).await.unwrap()
        };
        assert!(!check("hash", "one", false).await && !check("hash", "one", false).await);
        assert!(check("hash", "two", true).await && check("hash", "two", false).await);
        for (stored, text) in [("hash", "one"), ("new hash", "two"), ("hasht", "wo")] {
            assert!(!check(stored, text, false).await, "{stored} {text}");
        }
        tokio::time::advance(VERIFIED_KEPT).await;
        assert!(!check("hash", "two", false).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_that_cannot_start_is_refused_before_its_deadline() {
        let passwords = passwords();
        // A remembered password waits for its turn too.
        let stored = passwords.hash(host(2).into(), "right".into()).await.unwrap();
        let first = passwords.verify(host(2).into(), "alice", "right".into(), Some(&stored)).await;
        assert_eq!(first.unwrap(), Verdict::Right);
        let _other = passwords.turn(host(1).into(), "").await.unwrap();
        let deadline = passwords.runtime.now() + Duration::from_secs(2);
        let origin = Origin { host: host(2), deadline: Some(deadline) };
        let refused = passwords.verify(origin, "alice", "right".into(), Some(&stored)).await;
        assert!(matches!(refused, Err(ServerError::Busy { .. })));
        assert!(passwords.runtime.now() < deadline);
    }

    #[test]
    fn the_pause_doubles_for_one_host_and_user() {
        let (mut failures, now) = (Failures::default(), Duration::from_secs(9));
        let attempt = (host(1), "alice".to_owned());
        let pauses_ms = [(); 6].map(|()| {
            failures.add(attempt.clone(), now);
            failures.pause(&attempt, now).map_or(0, |pause| pause.as_millis())
        });
        assert_eq!(pauses_ms, [0, 0, 0, 500, 1000, 2000]);
        (0..100).for_each(|_| failures.add(attempt.clone(), now));
        assert_eq!(failures.pause(&attempt, now + PAUSE_MAX), None);
        assert_eq!(failures.pause(&(host(2), "alice".to_owned()), now), None);
        assert_eq!(failures.pause(&(host(1), "bob".to_owned()), now), None);

        (0..FAILURES_MAX + 9).for_each(|user| failures.add((host(1), user.to_string()), now));
        assert_eq!(failures.0.len(), FAILURES_MAX);
        assert_eq!(failures.pause(&attempt, now), Some(PAUSE_MAX), "other names do not evict it");
        failures.add(attempt.clone(), now + FAILURES_KEPT);
        assert_eq!((failures.0.len(), failures.pause(&attempt, now + FAILURES_KEPT)), (1, None));
    }
}
