//! Converts between etcd's permissions in one namespace and grants in [`Space::Etcd`].

use bytes::Bytes;
use cribwork_auth::change::namespace_keys;
use cribwork_auth::{Right, Space};
use cribwork_proto::cribwork::security::Grant;
use cribwork_proto::etcd::authpb::Permission;
use cribwork_proto::etcd::authpb::permission::Type;
use cribwork_rpc::ServerError;
use cribwork_types::KeyRange;
use cribwork_types::namespace::Name;

use super::errors::Known;

/// etcd's smallest key. As the end of an interval, it means no bound.
const ZERO: &[u8] = b"\0";

/// The keys that etcd names by `key` and `range_end`.
pub(super) fn keys(namespace: &Name, key: &[u8], range_end: &[u8]) -> KeyRange {
    let all = namespace_keys(namespace);
    let within = |key: &[u8]| Bytes::from([&all.start[..], key].concat());
    // No key is empty, so an interval from the smallest key is stored as one from the namespace's start.
    let start = if key == ZERO && !range_end.is_empty() { all.start.clone() } else { within(key) };
    let end = match range_end {
        [] => within(&[key, ZERO].concat()),
        [0] => all.end.clone(),
        end => within(end),
    };
    KeyRange { start, end }
}

/// True if `grant` gives a right on exactly these keys.
pub(super) fn is_on(grant: &Grant, keys: &KeyRange) -> bool {
    grant.space() == Space::Etcd && grant.start == keys.start && grant.end == keys.end
}

pub(super) fn to_grant(namespace: &Name, permission: &Permission) -> Result<Grant, ServerError> {
    let right = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => Right::Read,
        Ok(Type::Readwrite) => Right::Write,
        Ok(Type::Write) => {
            let why = "a permission to write always includes reading: grant readwrite instead";
            return Err(ServerError::Invalid(why.to_owned()));
        }
        Err(_) => return Err(Known::InvalidManagement.into()),
    };
    let keys = keys(namespace, &permission.key, &permission.range_end);
    if permission.key.is_empty() || keys.is_empty() {
        return Err(Known::InvalidManagement.into());
    }
    Ok(Grant { right: right.into(), space: Space::Etcd.into(), start: keys.start, end: keys.end })
}

/// The part of `grant` that lies in the namespace, if any.
pub(super) fn to_permission(namespace: &Name, grant: &Grant) -> Option<Permission> {
    let kind = match (grant.space(), grant.right()) {
        (Space::Etcd, Right::Read) => Type::Read,
        (Space::Etcd, Right::Write) => Type::Readwrite,
        _ => return None,
    };
    let (all, granted) =
        (namespace_keys(namespace), KeyRange::new(grant.start.clone(), grant.end.clone()));
    let keys = all.overlaps(&granted).then(|| all.intersection(&granted))?;
    let key = keys.start.strip_prefix(&all.start[..])?;
    let range_end: &[u8] = match keys.end.strip_prefix(&all.start[..]) {
        None => ZERO,
        // Only the empty key, which does not exist.
        Some([0]) => return None,
        Some(end) if end.strip_suffix(ZERO) == Some(key) => &[],
        Some(end) => end,
    };
    Some(Permission {
        perm_type: kind.into(),
        key: Bytes::copy_from_slice(if key.is_empty() { ZERO } else { key }),
        range_end: Bytes::copy_from_slice(range_end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(kind: Type, key: &'static str, range_end: &'static str) -> Permission {
        Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() }
    }

    #[test]
    fn a_permission_becomes_a_grant_in_its_namespace_and_back() {
        let [own, other] = ["a", "a-b"].map(|name| name.parse::<Name>().unwrap());
        for (key, range_end, start, end) in [
            ("k", "", "a/k", "a/k\0"),
            ("k/", "k0", "a/k/", "a/k0"),
            ("k", "\0", "a/k", "a0"),
            ("\0", "k", "a/", "a/k"),
            ("\0", "\0", "a/", "a0"),
            ("\0", "", "a/\0", "a/\0\0"),
        ] {
            let given = permission(Type::Readwrite, key, range_end);
            let grant = to_grant(&own, &given).unwrap();
            assert!(is_on(&grant, &KeyRange::new(start, end)), "{grant:?}");
            assert_eq!(to_permission(&own, &grant), Some(given));
            assert_eq!(to_permission(&other, &grant), None);
        }
        let all = |space: Space| Grant {
            right: Right::Read.into(),
            space: space.into(),
            ..Grant::default()
        };
        assert_eq!(
            to_permission(&own, &all(Space::Etcd)),
            Some(permission(Type::Read, "\0", "\0"))
        );
        assert_eq!(to_permission(&own, &all(Space::Txn)), None);
    }

    #[test]
    fn a_permission_that_no_grant_matches_is_refused() {
        let name: Name = "a".parse().unwrap();
        for bad in [
            permission(Type::Write, "k", ""),
            permission(Type::Read, "", ""),
            permission(Type::Read, "k", "k"),
            permission(Type::Read, "k", "b"),
            Permission { perm_type: 9, ..permission(Type::Read, "k", "") },
        ] {
            assert!(to_grant(&name, &bad).is_err(), "{bad:?}");
        }
    }
}
