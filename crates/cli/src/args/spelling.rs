//! Advice for a key that was copied from output which does not spell keys as arguments do.
//!
//! Tables and messages escape bytes, as in `a\xff`. In an argument, those are five characters of a valid key, so the
//! command takes them as they are, and says how to write the other key.

use bytes::Bytes;
use clap::ArgMatches;
use cribwork_types::text::excerpt;
use cribwork_types::tuple_text;

/// Advice does not spell out longer keys.
const SPELLED_BYTES_MAX: usize = 128;

/// The keys of a command line, as they were typed.
pub(crate) fn typed_keys(matches: &ArgMatches) -> Vec<String> {
    if let Some((_, inner)) = matches.subcommand() {
        return typed_keys(inner);
    }
    let ids = matches.ids().map(clap::Id::as_str);
    let keys = ids.filter(|id| matches!(matches.try_get_one::<Bytes>(id), Ok(Some(_))));
    let typed = keys.filter_map(|id| matches.get_raw(id)).flatten();
    typed.map(|key| key.to_string_lossy().into_owned()).collect()
}

/// Advice for a key that has escapes, or is nearly a tuple.
pub(crate) fn for_escapes(typed: &str) -> Option<String> {
    let why = tuple_text::parse(typed).err()?;
    // A shell or a script removes the quotes from a tuple that is not quoted as a whole.
    if typed.starts_with('(') && typed.contains(['"', '\'', ',']) {
        return Some(format!("the key {} is taken as text, not as a tuple: {why}", excerpt(typed)));
    }
    let key = unescape(typed).filter(|key| key != typed.as_bytes())?;
    Some(format!(
        "the backslashes in the key {} are taken literally; for the key that is printed like this, pass {}",
        excerpt(typed),
        in_hex(&key)
    ))
}

/// Advice for a range bound, which `ranges` prints as `etcd:NAME` within a namespace.
pub(crate) fn for_bound(typed: &str) -> Option<String> {
    let advice = "etcd: is taken literally; for the bound of a namespace's range, pass --raw, and 0x \
                  followed by its start_hex from `ranges --output json`";
    typed.starts_with("etcd:").then(|| advice.to_owned()).or_else(|| for_escapes(typed))
}

/// Advice for a key that does not exist.
pub(crate) fn for_absent(typed: &str) -> Option<String> {
    if typed.starts_with("0x") || tuple_text::is_lookalike(typed.as_bytes()) {
        return Some(for_text(typed));
    }
    let from_json =
        hex::decode(typed).ok().map(|key| format!("if this is a key_hex, pass {}", in_hex(&key)));
    from_json.or_else(|| for_escapes(typed))
}

/// Advice for a key whose own text starts with `0x`, or looks like a tuple.
pub(crate) fn for_text(typed: &str) -> String {
    format!("for the key whose text is {}, pass {}", excerpt(typed), in_hex(typed.as_bytes()))
}

fn in_hex(key: &[u8]) -> String {
    match key.len() <= SPELLED_BYTES_MAX {
        true => format!("0x{}", hex::encode(key)),
        false => "what `scan --keys-only` prints".to_owned(),
    }
}

/// Reverses the escapes of tables and messages. Returns `None` if a backslash starts none of them.
fn unescape(mut text: &str) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    while let Some((plain, escape)) = text.split_once('\\') {
        key.extend(plain.bytes());
        let kind;
        (kind, text) = escape.split_at_checked(1)?;
        match kind {
            "n" => key.push(b'\n'),
            "r" => key.push(b'\r'),
            "t" => key.push(b'\t'),
            "\\" | "'" | "\"" => key.extend(kind.bytes()),
            "x" => {
                let digits;
                (digits, text) = text.split_at_checked(2)?;
                key.extend(hex::decode(digits).ok()?);
            }
            "u" => {
                let digits;
                (digits, text) = text.strip_prefix('{')?.split_once('}')?;
                let character = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
                key.extend(character.to_string().bytes());
            }
            _ => return None,
        }
    }
    key.extend(text.bytes());
    Some(key)
}

#[cfg(test)]
mod fuzz {
    use cribwork_console::shapes::escaped;
    use cribwork_fuzz::{Shape, target};

    use super::unescape;

    #[test]
    fn printed_keys() {
        target("printed_keys").seeds([r"a\xff\n\u{202e}\\", "ä\t'\u{202e}"]).run(|key| {
            assert_eq!(unescape(&key.escape_ascii().to_string()).as_deref(), Some(key));
            let text = String::from_utf8_lossy(key);
            if !text.contains('\\') {
                assert_eq!(unescape(&escaped(&text)).as_deref(), Some(text.as_bytes()));
            }
            Shape::of(&unescape(&text).is_some())
        });
    }
}
