//! The bounds at which clients, administrators and automatic splits may split a range.

use cribwork_rpc::ServerError;
use cribwork_types::namespace;

/// Checks that the encoded `bound` lies outside the etcd namespaces, which split their own ranges.
///
/// # Errors
/// [`ServerError::Invalid`] if it lies inside.
pub fn check_split_bound(bound: &[u8]) -> Result<(), ServerError> {
    if !namespace::area().contains(bound) {
        return Ok(());
    }
    let why = "split keys that start with nine 0xFF bytes and \"e\" are reserved for etcd namespaces, \
               which split their own ranges: choose another key";
    Err(ServerError::Invalid(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use cribwork_types::key;

    use super::*;

    #[test]
    fn exactly_the_keys_with_the_reserved_prefix_are_refused() {
        let check = |rest: &[u8]| check_split_bound(&key::encode(&[&[0xFF; 9], rest].concat()));
        for rest in ["e", "edefault", "e\u{7f}"] {
            assert!(check(rest.as_bytes()).is_err(), "{rest:?}");
        }
        for rest in ["", "dzzzzzzzzz", "f"] {
            assert!(check(rest.as_bytes()).is_ok(), "{rest:?}");
        }
        assert!(check_split_bound(&key::encode(b"e")).is_ok());
    }
}
