//! Makes a row from one JSON object.

use std::borrow::Cow;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cribwork_types::text::excerpt;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{OWN_LIST_HINT, SYNTAX_HINT, Scanner};
use crate::formats::record::{self, Field, Record, UNKNOWN_HINT, invalid};
use crate::formats::{FIELDS_MAX, Problem, Row, Warnings, text};
use crate::{FileFormat, ImportOptions};

/// What `feed follow` and `txn apply` print about a row, apart from its data.
const METADATA: [&str; 8] = [
    "deleted",
    "start_ts",
    "start_ts_str",
    "commit_ts",
    "commit_ts_str",
    "last",
    "version",
    "version_str",
];
const CHECKPOINT: [&str; 4] = ["checkpoint", "checkpoint_str", "position", "history_position"];
/// The fields of etcd's messages, also as protobuf's JSON spells them.
const ETCD_HEADER: [&str; 7] =
    ["cluster_id", "member_id", "revision", "raft_term", "clusterId", "memberId", "raftTerm"];
const ETCD_PAIR: [&str; 8] = [
    "key",
    "value",
    "create_revision",
    "mod_revision",
    "version",
    "lease",
    "createRevision",
    "modRevision",
];

pub(super) struct Object<'t> {
    text: &'t str,
    fields: Vec<(Unquoted<'t>, &'t RawValue)>,
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Unquoted<'t>(#[serde(borrow)] Cow<'t, str>);

impl<'t> Object<'t> {
    /// Parses an object that starts on `line`.
    pub(super) fn parse(bytes: &'t [u8], line: u64) -> Result<Self, Problem> {
        let text = text::utf8(bytes)?;
        let fields =
            serde_json::Deserializer::from_str(text).deserialize_map(Fields).map_err(|error| {
                let place = match error.line() as u64 {
                    _ if error.column() == 0 => "the end of a line".to_owned(),
                    0 | 1 => format!("byte {} of the row", error.column()),
                    lines => format!("line {}, column {}", line + lines - 1, error.column()),
                };
                Problem::new(format!("invalid JSON: {} at {place}", cause(&error)), SYNTAX_HINT)
            })?;
        Ok(Self { text, fields })
    }

    /// The JSON of a field, unless it is null.
    pub(super) fn get(&self, name: &str) -> Option<&'t str> {
        let (_, value) = self.fields.iter().find(|(field, _)| field.0 == name)?;
        Some(value.get()).filter(|json| *json != "null")
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|(name, _)| &*name.0)
    }

    pub(super) fn has_only(&self, names: &[&str]) -> bool {
        self.names().all(|name| names.contains(&name))
    }

    pub(super) fn has_etcd_header(&self) -> bool {
        let header = self.get("header").and_then(|json| Object::parse(json.as_bytes(), 1).ok());
        header.is_some_and(|header| header.has_only(&ETCD_HEADER))
    }

    /// True for a checkpoint of a feed, and for an answer of etcd that has no keys.
    pub(super) fn has_no_row(&self) -> bool {
        (self.has_only(&CHECKPOINT) && self.get("checkpoint").is_some())
            || (self.has_only(&["header"]) && self.has_etcd_header())
    }

    pub(super) fn is_etcd_pair(&self) -> bool {
        self.get("create_revision").is_some() && self.get("mod_revision").is_some()
    }

    /// True if a pair has etcd's revisions, or a key with the padding of base64.
    pub(super) fn shows_base64(&self) -> bool {
        self.is_etcd_pair() || self.get("key").is_some_and(|json| json.ends_with("=\""))
    }

    /// True if one of our commands printed the row. A user's own field `deleted` must not delete anything.
    pub(super) fn is_printed(&self, options: &ImportOptions) -> bool {
        options.key_field.is_none() && self.get("key_hex").is_some()
    }

    pub(super) fn etcd_row(
        &self,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Row, Problem> {
        let is_declared = options.format == Some(FileFormat::Etcd);
        if let Some(name) = self.names().find(|name| !ETCD_PAIR.contains(name))
            && !is_declared
            && !options.ignore_unknown
        {
            let why = format!("the row looks like etcd's, but has the field {}", excerpt(name));
            return Err(Problem::new(why, OWN_LIST_HINT));
        }
        let hint = if is_declared { record::FIX_HINT } else { OWN_LIST_HINT };
        let decoded = |name: &str| -> Result<Bytes, Problem> {
            // etcd omits an empty value.
            let text = self.get(name).map(content).transpose()?.unwrap_or_default();
            let why = |_| {
                Problem::new(
                    format!("the {name} {} is not base64, as etcd's is", excerpt(&text)),
                    hint,
                )
            };
            BASE64_STANDARD.decode(text.as_bytes()).map(Bytes::from).map_err(why)
        };
        if self.get("lease").is_some_and(|lease| lease.trim_matches('"') != "0") {
            warnings.insert("some keys have a lease in etcd, but will not expire here".to_owned());
        }
        if self.get("value").is_none() {
            warnings.insert(
                "some values are empty; with --keys-only, etcdctl omits them all".to_owned(),
            );
        }
        Ok(Row { key: decoded("key")?, value: decoded("value")?, ..Row::default() })
    }

    pub(super) fn row(&self, options: &ImportOptions) -> Result<Row, Problem> {
        let is_printed = self.is_printed(options);
        let mut record = Record::default();
        for (Unquoted(name), value) in &self.fields {
            let json = value.get();
            match Field::named(name, options) {
                None if record::allows_unknown(options)
                    || (is_printed && METADATA.contains(&&**name)) => {}
                None => {
                    return Err(Problem::new(
                        format!("unknown field {}", excerpt(name)),
                        UNKNOWN_HINT,
                    ));
                }
                Some(_) if json == "null" => {}
                Some(field) if field != Field::Value && json.starts_with(['{', '[', 't', 'f']) => {
                    return Err(invalid(format!(
                        "{} is neither a string nor a number",
                        excerpt(name)
                    )));
                }
                Some(field) => {
                    let is_new = record.set(field, content(json)?);
                    if !is_new {
                        return Err(invalid(format!("duplicate field {}", excerpt(name))));
                    }
                }
            }
        }
        let deleted = is_printed && self.get("deleted") == Some("true");
        if deleted && !record.set(Field::Value, "") {
            return Err(invalid("the row is a deletion, but has a value"));
        }
        if record::stores_documents(options) {
            record.set(Field::Value, compact(self.text));
        }
        Ok(Row { deleted, ..record.into_row(options, |text, bytes| text.as_bytes() == bytes)? })
    }
}

/// Removes the whitespace between the tokens of valid JSON. Numbers, escapes and the order of fields stay as they are.
pub(crate) fn compact(json: &str) -> String {
    let mut scanner = Scanner::default();
    let mut kept = json.as_bytes().to_vec();
    kept.retain(|byte| {
        scanner.step(*byte);
        scanner.in_string || !byte.is_ascii_whitespace()
    });
    // A batch counts the length of a value, not its capacity.
    kept.shrink_to_fit();
    String::from_utf8(kept).expect("only ASCII was removed")
}

/// The characters of a string, or the JSON of anything else.
fn content(json: &str) -> Result<Cow<'_, str>, Problem> {
    if !json.starts_with('"') {
        return Ok(compact(json).into());
    }
    let why = |error| invalid(format!("the string is not valid Unicode: {}", cause(&error)));
    serde_json::from_str::<Unquoted<'_>>(json).map(|text| text.0).map_err(why)
}

/// The parser's message without its position.
fn cause(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause).to_owned()
}

/// Collects the fields of an object, including repeated ones.
struct Fields;

impl<'t> Visitor<'t> for Fields {
    type Value = Vec<(Unquoted<'t>, &'t RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'t>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            if fields.len() == FIELDS_MAX {
                return Err(A::Error::custom(format!("more than {FIELDS_MAX} fields")));
            }
            fields.push(field);
        }
        Ok(fields)
    }
}
