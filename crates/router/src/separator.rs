//! Shortens an automatic split key. Every user sees the bounds of ranges, so a bound should reveal little of a stored key.

use bytes::Bytes;
use cribwork_types::key;

use crate::KeyForm;

/// Finds a short split key that has the same keys on each side as a given one.
#[derive(Debug)]
pub struct Separator {
    bound: Bytes,
    /// The highest stored key below the bound.
    below: Option<Vec<u8>>,
    /// The lowest stored key at or above it.
    above: Option<(Vec<u8>, KeyForm)>,
}

impl Separator {
    /// Starts from the split key `bound`.
    pub fn new(bound: Bytes) -> Self {
        Self { bound, below: None, above: None }
    }

    /// Adds a stored key that must stay on its side. The nearest ones on both sides are enough.
    pub fn keep(&mut self, stored: &[u8], form: KeyForm) {
        if stored < &self.bound[..] {
            if self.below.as_ref().is_none_or(|below| stored > &below[..]) {
                self.below = Some(stored.to_vec());
            }
        } else if self.above.as_ref().is_none_or(|(above, _)| stored < &above[..]) {
            self.above = Some((stored.to_vec(), form));
        }
    }

    /// The encoding of the shortest prefix that separates the two sides, or the bound itself if a side has no key.
    ///
    /// The prefix is one of the first key on the right, or of the bound. Both are tried because a raw key is compared
    /// unencoded, and may sort below the encodings of its own prefixes. A raw bound is cut without being encoded.
    pub fn shortest(self) -> Bytes {
        let (Some(below), Some((above, form))) = (self.below, self.above) else {
            return self.bound;
        };
        if key::is_raw_bound(&self.bound) {
            let mut prefixes = (1..self.bound.len()).map(|length| self.bound.slice(..length));
            let shorter =
                prefixes.find(|prefix| below[..] < prefix[..] && key::is_raw_bound(prefix));
            return shorter.unwrap_or(self.bound);
        }
        let user_key = |stored: &[u8]| key::decode_prefix(stored).unwrap_or_default().0;
        let right = match form {
            KeyForm::Plain => above.clone(),
            KeyForm::Encoded | KeyForm::Versioned => user_key(&above),
        };
        let given = user_key(&self.bound);
        (1..=given.len())
            .flat_map(|length| [right.get(..length), given.get(..length)])
            .flatten()
            .map(key::encode)
            .find(|bound| below < *bound && *bound <= above)
            .map_or(self.bound, Bytes::from)
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;
    use proptest::prelude::*;

    use super::*;

    fn stored(user: &[u8], form: KeyForm) -> Vec<u8> {
        match form {
            KeyForm::Plain => user.to_vec(),
            KeyForm::Encoded => key::encode(user),
            KeyForm::Versioned => key::encode_versioned(user, Timestamp(9)),
        }
    }

    fn shortest(bound: &str, keys: &[(&str, KeyForm)]) -> String {
        let mut separator = Separator::new(key::encode(bound.as_bytes()).into());
        for (user, form) in keys {
            separator.keep(&stored(user.as_bytes(), *form), *form);
        }
        String::from_utf8(key::decode(&separator.shortest()).unwrap()).unwrap()
    }

    #[test]
    fn a_bound_ends_at_the_first_byte_that_differs() {
        let keys = ["mail/adam", "mail/alice@example.com", "mail/bob@example.com", "mail/carol"];
        let keys = keys.map(|user| (user, KeyForm::Versioned));
        assert_eq!(shortest("mail/bob@example.com", &keys), "mail/b");
        assert_eq!(shortest("mail/alice@example.com\0", &keys), "mail/b");
        assert_eq!(shortest("mail/bob@example.com", &keys[2..]), "mail/bob@example.com");
    }

    #[test]
    fn a_raw_bound_is_cut_too() {
        let mut separator = Separator::new("session:5-secret".into());
        separator.keep(b"session:4-secret", KeyForm::Plain);
        separator.keep(b"session:5-secret", KeyForm::Plain);
        assert_eq!(separator.shortest(), "session:5");
    }

    #[test]
    fn raw_keys_stay_on_their_side() {
        let (alice, bob) = (("alice", KeyForm::Encoded), ("bobby", KeyForm::Encoded));
        assert_eq!(shortest("bobby", &[alice, bob]), "b");
        assert_eq!(shortest("bobby", &[alice, ("bk", KeyForm::Plain), bob]), "bo");
        // The raw key "b" sorts below the encoding of "b".
        assert_eq!(shortest("alice\0", &[alice, ("b", KeyForm::Plain)]), "alice\0");
    }

    proptest! {
        #[test]
        fn no_key_changes_sides(
            keys in prop::collection::vec((prop::collection::vec(0usize..3, 0..12), 0usize..3), 0..20),
            given in prop::collection::vec(0usize..3, 0..12),
        ) {
            let bytes = |digits: &[usize]| -> Vec<u8> { digits.iter().map(|at| [0, 1, 0xFF][*at]).collect() };
            let forms = [KeyForm::Plain, KeyForm::Encoded, KeyForm::Versioned];
            let rows: Vec<_> =
                keys.iter().map(|(user, at)| (stored(&bytes(user), forms[*at]), forms[*at])).collect();
            let before = key::encode(&bytes(&given));
            let mut separator = Separator::new(before.clone().into());
            rows.iter().for_each(|(row, form)| separator.keep(row, *form));
            let after = separator.shortest();
            prop_assert!(key::decode(&after).unwrap().len() <= given.len());
            for (row, _) in &rows {
                prop_assert_eq!(row[..] < after[..], row[..] < before[..]);
            }
        }
    }
}
