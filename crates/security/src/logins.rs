//! Logins that outlast the connection on which their user was authenticated.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use cribwork_auth::Table;
use cribwork_proto::cribwork::security::Policy;
use cribwork_tls::PeerCertificate;
use parking_lot::Mutex;

use super::policy::TokenUser;

/// How a user was authenticated.
pub enum Proof {
    Password(TokenUser),
    Certificate(Box<PeerCertificate>),
    /// The node's own process has named the user.
    Process,
}

struct State {
    user: String,
    proof: Proof,
    /// Unless `auth` is on, a certificate's user need not exist.
    had_account: bool,
    has_ended: AtomicBool,
}

/// An authenticated user. The login ends permanently when the user is deleted, or when its password or certificate is no
/// longer valid. Cheap to clone.
#[derive(Clone)]
pub struct Login(Arc<State>);

impl Login {
    /// The user's name.
    pub fn user(&self) -> &str {
        &self.0.user
    }

    /// True if the user has given a password.
    pub fn is_by_password(&self) -> bool {
        matches!(self.0.proof, Proof::Password(_))
    }

    #[doc(hidden)]
    pub fn certificate(&self) -> Option<&PeerCertificate> {
        match &self.0.proof {
            Proof::Certificate(certificate) => Some(certificate),
            Proof::Password(_) | Proof::Process => None,
        }
    }

    /// Ends the login if its user or its proof is gone. Returns true if it is still valid.
    pub(super) fn review(
        &self,
        policy: &Policy,
        users: &Table,
        is_invalid: impl Fn(&PeerCertificate) -> bool,
    ) -> bool {
        let State { user, proof, had_account, has_ended } = &*self.0;
        let has_lost_proof = match proof {
            Proof::Password(password) => password.has_ended(policy),
            Proof::Certificate(certificate) => is_invalid(certificate),
            Proof::Process => false,
        };
        if has_lost_proof || (*had_account && users.rights(user).is_none()) {
            has_ended.store(true, Ordering::SeqCst);
        }
        !has_ended.load(Ordering::SeqCst)
    }
}

/// The logins in use. Their holders bound their number.
#[derive(Default)]
pub(super) struct Logins(Mutex<Vec<Weak<State>>>);

impl Logins {
    pub(super) fn open(&self, user: &str, proof: Proof, users: &Table) -> Login {
        let (had_account, has_ended) = (users.rights(user).is_some(), AtomicBool::new(false));
        let state = Arc::new(State { user: user.to_owned(), proof, had_account, has_ended });
        let mut logins = self.0.lock();
        logins.retain(|login| login.strong_count() > 0);
        logins.push(Arc::downgrade(&state));
        Login(state)
    }

    pub(super) fn all(&self) -> Vec<Login> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(Login).collect()
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::security::{Password, User};

    use super::*;

    fn with_alice(token_key: &'static str) -> Policy {
        let password =
            Password { user: "alice".into(), token_key: token_key.into(), ..Password::default() };
        let user = User { name: "alice".into(), ..User::default() };
        Policy { users: vec![user], passwords: vec![password], ..Policy::default() }
    }

    fn users(policy: &Policy) -> Table {
        Table::new(Arc::new(policy.clone()), &Table::default())
    }

    #[test]
    fn a_login_ends_for_good_with_its_password_or_user() {
        let (logins, first) = (Logins::default(), with_alice("first"));
        let proofs = [Proof::Password(TokenUser::of(&first.passwords[0])), Proof::Process];
        let open = proofs.map(|proof| logins.open("alice", proof, &users(&first)));
        let valid = |policy: &Policy| -> Vec<bool> {
            logins.all().iter().map(|it| it.review(policy, &users(policy), |_| false)).collect()
        };
        assert_eq!(valid(&first), [true, true]);
        assert_eq!(valid(&with_alice("second")), [false, true]);
        assert_eq!(valid(&Policy::default()), [false, false]);
        assert_eq!(valid(&first), [false, false]);
        drop(open);
        assert!(logins.all().is_empty());
    }
}
