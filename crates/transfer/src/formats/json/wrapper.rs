//! Tells an object whose rows are in a list from a user's own object that has a list of the same name.

use super::object::Object;
use crate::formats::{Problem, Warnings};
use crate::{FileFormat, ImportOptions};

const ETCD_FIELDS: [&str; 4] = ["header", "kvs", "more", "count"];
const APPLY_FIELDS: [&str; 5] = ["acknowledged", "commit_ts", "commit_ts_str", "repeated", "reads"];
/// How `export --format etcd` starts, before a line break. Its `count` comes only at the end.
const EXPORT_START: &[u8] = br#"{"kvs":["#;
pub(super) const OWN_LIST_HINT: &str = "pass --format etcd if the list is etcd's; otherwise pass --key-field NAME \
    to store the object as a document, or extract the rows with `jq .kvs`";

/// An object whose rows are in one of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrapper {
    /// The `kvs` of `etcdctl get`, or of `export --format etcd`.
    Etcd,
    /// A list `kvs` that is etcd's only if its first pair shows it.
    Unproven,
    /// The `reads` of `txn apply`.
    Apply,
}

impl Wrapper {
    /// True if the text of an object ends with the bracket of a list that may hold rows.
    pub(super) fn may_open(text: &[u8]) -> bool {
        let name = text.strip_suffix(b"[").and_then(|it| it.trim_ascii_end().strip_suffix(b":"));
        name.map(<[u8]>::trim_ascii_end)
            .is_some_and(|name| name.ends_with(br#""kvs""#) || name.ends_with(br#""reads""#))
    }

    /// Judges an object by the fields that are known. Returns `None` if it is a row itself.
    pub(super) fn of(object: &Object<'_>, options: &ImportOptions) -> Option<Self> {
        let count =
            |wanted: &str| object.names().filter(|it| it.eq_ignore_ascii_case(wanted)).count();
        if count("key") + count("key_hex") > 0 || count("kvs") + count("reads") != 1 {
            return None;
        }
        if object.get("kvs").is_none() {
            let is_applied = object.get("acknowledged").is_some() && object.has_only(&APPLY_FIELDS);
            return is_applied.then_some(Self::Apply);
        }
        if options.format == Some(FileFormat::Etcd) || object.has_etcd_header() {
            return Some(Self::Etcd);
        }
        let is_counted = object.get("count").is_some() && object.get("header").is_none();
        object.has_only(&ETCD_FIELDS).then_some(if is_counted {
            Self::Etcd
        } else {
            Self::Unproven
        })
    }

    /// Judges an object whose end is not known by its `text` so far, and by the fields before its list.
    pub(super) fn of_start(
        object: &Object<'_>,
        text: &[u8],
        options: &ImportOptions,
    ) -> Option<Self> {
        match text.strip_prefix(EXPORT_START) {
            Some([b'\r', b'\n', b'{', ..] | [b'\r' | b'\n', b'{', ..]) => Some(Self::Etcd),
            _ => Self::of(object, options),
        }
    }

    /// Checks the fields after the list, which a large object shows only after its rows.
    pub(super) fn check_end(
        object: &Object<'_>,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<(), Problem> {
        if Self::of(object, options).is_none() {
            let why = "the fields after the list show that it belongs to a document, so its items were not rows";
            return Err(Problem::new(why, OWN_LIST_HINT));
        }
        if object.get("more") == Some("true") {
            warnings.insert(
                "etcd has more keys than the input; run etcdctl without --limit".to_owned(),
            );
        }
        Ok(())
    }
}
