//! [`Tokens`]: a bounded table of secrets that expire. It has no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use sha2::{Digest, Sha256};

struct Entry<T> {
    user: String,
    expiry_ms: u64,
    value: T,
}

pub(super) struct Tokens<T> {
    /// By the token's hash, so that the time of a lookup reveals nothing about a token.
    entries: BTreeMap<Vec<u8>, Entry<T>>,
    count_max: usize,
    lifetime: Duration,
}

fn hash(token: &str) -> Vec<u8> {
    Sha256::digest(token).to_vec()
}

impl<T> Tokens<T> {
    pub(super) fn new(count_max: usize, lifetime: Duration) -> Self {
        Self { entries: BTreeMap::new(), count_max, lifetime }
    }

    pub(super) fn insert(&mut self, token: &str, user: &str, value: T, now_ms: u64) {
        self.entries.retain(|_, entry| now_ms < entry.expiry_ms);
        if self.entries.len() >= self.count_max
            && let Some(victim) = self.victim()
        {
            self.entries.remove(&victim);
        }
        let expiry_ms = now_ms.saturating_add(self.lifetime.as_millis() as u64);
        self.entries.insert(hash(token), Entry { user: user.to_owned(), expiry_ms, value });
    }

    /// The oldest token of the user that has the most, so that one user cannot log the others out.
    fn victim(&self) -> Option<Vec<u8>> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for entry in self.entries.values() {
            *counts.entry(entry.user.as_str()).or_default() += 1;
        }
        let (user, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let own = self.entries.iter().filter(|(_, entry)| entry.user == user);
        own.min_by_key(|(_, entry)| entry.expiry_ms).map(|(key, _)| key.clone())
    }

    pub(super) fn get(&self, token: &str, now_ms: u64) -> Option<&T> {
        self.entries.get(&hash(token)).filter(|it| now_ms < it.expiry_ms).map(|it| &it.value)
    }

    pub(super) fn take(&mut self, token: &str, now_ms: u64) -> Option<T> {
        self.entries.remove(&hash(token)).filter(|it| now_ms < it.expiry_ms).map(|it| it.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_expires_and_can_be_taken_once() {
        let mut tokens = Tokens::new(9, Duration::from_millis(100));
        tokens.insert("a", "alice", 1, 0);
        tokens.insert("b", "alice", 2, 0);
        assert_eq!(
            [tokens.get("a", 99), tokens.get("a", 100), tokens.get("c", 0)],
            [Some(&1), None, None]
        );
        assert_eq!(
            [tokens.take("a", 99), tokens.take("a", 99), tokens.take("b", 100)],
            [Some(1), None, None]
        );
    }

    #[test]
    fn a_user_that_fills_the_table_evicts_only_itself() {
        let mut tokens = Tokens::new(3, Duration::from_secs(1));
        tokens.insert("0", "alice", (), 0);
        for at in 1..10_u64 {
            tokens.insert(&at.to_string(), "bob", (), at);
        }
        let kept: Vec<u64> =
            (0..10_u64).filter(|at| tokens.get(&at.to_string(), 10).is_some()).collect();
        assert_eq!(kept, [0, 8, 9]);
    }
}
