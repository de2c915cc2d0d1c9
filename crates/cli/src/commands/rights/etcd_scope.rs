//! Says in words which keys a grant in the space `etcd` covers, because its bounds start with a namespace.

use crate::args::{RoleRight, SpaceName};

/// A warning if `--prefix` or `--start` may have been meant as a key.
pub(super) fn warning(flags: &RoleRight) -> Option<String> {
    let is_unclear = flags.space == Some(SpaceName::Etcd) && flags.namespace.is_none();
    if is_unclear
        && flags.start.as_ref().is_some_and(|it| !it.is_empty() && !it.starts_with(b"default/"))
    {
        return Some("the bounds are read as NAMESPACE/KEY; if they are keys, revoke them and add --namespace NAME".to_owned());
    }
    let prefix = flags.prefix.as_ref().filter(|it| is_unclear && !it.is_empty())?;
    let prefix = String::from_utf8_lossy(prefix);
    let meaning = match prefix.split_once('/') {
        Some(("default", _)) => return None,
        Some(("", _)) => "no key, because it names no namespace".to_owned(),
        Some((name, "")) => format!("ALL keys of the namespace {name:?}"),
        Some((name, keys)) => format!("the keys under {keys:?} in the namespace {name:?}"),
        None => "ALL keys of every namespace whose name starts with it".to_owned(),
    };
    Some(format!(
        "the prefix {prefix:?} means {meaning}; for the keys under {prefix:?} in one namespace, revoke it and add --namespace NAME"
    ))
}
