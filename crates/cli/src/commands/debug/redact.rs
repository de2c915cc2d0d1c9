//! Turns responses into JSON without keys.
//!
//! Messages are converted by reflection, and every `bytes` field is hashed, so a field that is added later cannot leak
//! a key. The hash key is random and is not stored: equal keys match within a bundle, but a guess cannot be confirmed.

use std::hash::{BuildHasher, RandomState};

use cribwork_proto::FILE_DESCRIPTOR_SET;
use prost_reflect::prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};
use serde_json::{Map, Value as Json};

/// The string fields whose sentences may name keys.
const SENTENCES: [&str; 3] = ["summary", "rejected_because", "text"];

/// Hashes the keys of one bundle.
pub(super) struct Redactor {
    pool: DescriptorPool,
    hasher: RandomState,
}

impl Redactor {
    pub(super) fn new() -> Self {
        let pool =
            DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("the build wrote the descriptors");
        Self { pool, hasher: RandomState::new() }
    }

    /// A message as JSON, with the field names of its `.proto` file.
    pub(super) fn json<M: Name>(&self, message: &M) -> Json {
        let descriptor = self.pool.get_message_by_name(&M::full_name());
        let mut dynamic = DynamicMessage::new(descriptor.expect("every message has a descriptor"));
        dynamic.transcode_from(message).expect("a message matches its descriptor");
        self.object(&dynamic)
    }

    pub(super) fn list<M: Name>(&self, messages: &[M]) -> Json {
        messages.iter().map(|message| self.json(message)).collect()
    }

    fn object(&self, message: &DynamicMessage) -> Json {
        let mut object = Map::new();
        for field in message.descriptor().fields() {
            let value = match field.supports_presence() && !message.has_field(&field) {
                true => Json::Null,
                false => self.value(field.name(), &message.get_field(&field)),
            };
            object.insert(field.name().to_owned(), value);
        }
        Json::Object(object)
    }

    fn value(&self, field: &str, value: &Value) -> Json {
        match value {
            Value::Bytes(key) => self.hash(key).into(),
            Value::String(text) if SENTENCES.contains(&field) => self.sentence(text).into(),
            // The setting of a placement rule.
            Value::String(text) if text.starts_with("prefix=") => {
                let (key, rest) = text.split_at(text.find(' ').unwrap_or(text.len()));
                format!("prefix={}{rest}", self.hash(&key.as_bytes()["prefix=".len()..])).into()
            }
            Value::String(text) => text.as_str().into(),
            Value::Message(message) => self.object(message),
            Value::List(values) => values.iter().map(|value| self.value(field, value)).collect(),
            Value::Bool(value) => (*value).into(),
            Value::I32(number) | Value::EnumNumber(number) => (*number).into(),
            Value::I64(number) => (*number).into(),
            Value::U32(number) => (*number).into(),
            Value::U64(number) => (*number).into(),
            Value::F32(number) => (*number).into(),
            Value::F64(number) => (*number).into(),
            // No collected message has a map.
            Value::Map(_) => Json::Null,
        }
    }

    /// An empty key stays empty, because it stands for an open bound.
    fn hash(&self, key: &[u8]) -> String {
        match key.is_empty() {
            true => String::new(),
            false => format!("<{:016x}:{}>", self.hasher.hash_one(key), key.len()),
        }
    }

    /// Hashes the three forms in which explanations and errors show keys: `"escaped"`, `[start, end)` and `0xhex`.
    pub(super) fn sentence(&self, text: &str) -> String {
        self.scrub(text, true)
    }

    /// As [`Self::sentence`], but keeps quoted text, because logs quote every string field. A node redacts the keys
    /// that it logs itself; this covers errors that were already text by then.
    pub(super) fn log_line(&self, line: &str) -> String {
        self.scrub(line, false)
    }

    fn scrub(&self, mut rest: &str, with_quotes: bool) -> String {
        let mut out = String::new();
        while let Some(first) = rest.chars().next() {
            let key_end = match first {
                '"' if with_quotes => Some(quoted_len(rest)),
                // A bound may contain a parenthesis, so only the last one is certain to be after it.
                '[' => rest.rfind(')').filter(|end| rest[..*end].contains(", ")).map(|end| end + 1),
                _ => rest
                    .strip_prefix("0x")
                    .map(|digits| 2 + digits.bytes().take_while(u8::is_ascii_hexdigit).count()),
            };
            match key_end {
                Some(end) => out.push_str(&self.hash(&rest.as_bytes()[..end])),
                None => out.push(first),
            }
            rest = &rest[key_end.unwrap_or(first.len_utf8())..];
        }
        out
    }
}

/// The length of the quotation at the start of `text`; all of it if the quotation is not closed.
fn quoted_len(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return at + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::admin::{DecisionInfo, RangeInfo, Setting, SplitResponse};

    use super::*;

    #[test]
    fn the_prefix_of_a_rule_is_hashed() {
        let rule = Setting { value: "prefix=secret voters=3".into(), ..Default::default() };
        let json = Redactor::new().json(&rule).to_string();
        assert!(json.contains(":6> voters=3") && !json.contains("secret"), "{json}");
    }

    #[test]
    fn equal_bounds_match_only_within_a_bundle() {
        let split = SplitResponse {
            left: Some(RangeInfo { id: 7, end: "secret".into(), ..Default::default() }),
            right: Some(RangeInfo { start: "secret".into(), ..Default::default() }),
        };
        let json = Redactor::new().json(&split);
        assert!(!json.to_string().contains("secret"), "{json}");
        assert_eq!(json["left"]["id"], 7);
        assert_eq!(json["left"]["start"], "");
        assert_eq!(json["left"]["end"], json["right"]["start"]);
        assert_ne!(json["left"]["end"], Redactor::new().json(&split)["left"]["end"]);
    }

    #[test]
    fn keys_in_explanations_are_hashed() {
        let redactor = Redactor::new();
        for (before, key, after) in [
            ("3 ranges of ", r#""a\"[\\""#, ", 1 (of 3) here"),
            ("key ", "0x73ff", " is not inside range 7"),
            ("no range holds ", r#"[a\"), b)c)"#, " \u{e9}"),
            ("cut off: ", "\"secr", ""),
            ("[::1]:20160 is down (refused)", "", ""),
        ] {
            let decision =
                DecisionInfo { summary: format!("{before}{key}{after}"), ..Default::default() };
            let expected = format!("{before}{}{after}", redactor.hash(key.as_bytes()));
            assert_eq!(redactor.json(&decision)["summary"], expected);
        }
        let expected = format!("why=\"key {}\"", redactor.hash(b"0x73"));
        assert_eq!(redactor.log_line("why=\"key 0x73\""), expected);
    }
}
