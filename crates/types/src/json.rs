//! Large integers in JSON.
//!
//! JavaScript and jq round integers above 2^53, and a rounded timestamp selects other data. So each field that can
//! hold one is followed by the same value as a decimal string, under its name with [`STRING_SUFFIX`].

/// The end of the name of a field that repeats an integer as a string.
pub const STRING_SUFFIX: &str = "_str";
/// The largest integer that a 64-bit float tells from its neighbours.
pub const EXACT_MAX: u64 = (1 << 53) - 1;

/// Fields with these endings get their string at any value, because a timestamp may be 0 and a random id small.
const WIDE_ENDINGS: [&str; 5] = ["_ts", "timestamp", "checkpoint", "safe_point", "cluster_id"];

/// Adds the string fields to compact JSON. A field with an array of integers gets an array of strings.
pub fn with_strings(json: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(json.len()), json);
    while let Some(quote) = rest.find('"') {
        let Some(length) = string_length(&rest[quote + 1..]) else { break };
        let name = &rest[quote + 1..][..length];
        let (copied, after) = rest.split_at(quote + length + 2);
        out.push_str(copied);
        rest = after;
        let Some(value) = rest.strip_prefix(':').and_then(leading_integers) else { continue };
        let numbers = || value.trim_matches(['[', ']']).split(',');
        if !WIDE_ENDINGS.iter().any(|ending| name.ends_with(ending)) && !numbers().any(is_large) {
            continue;
        }
        let (copied, after) = rest.split_at(1 + value.len());
        out.push_str(copied);
        rest = after;
        let field = format!(",\"{name}{STRING_SUFFIX}\":");
        if !rest.starts_with(&field) {
            let strings = numbers().map(|it| format!("\"{it}\"")).collect::<Vec<_>>().join(",");
            let (open, close) = if value.starts_with('[') { ("[", "]") } else { ("", "") };
            out.extend([field.as_str(), open, strings.as_str(), close]);
        }
    }
    out + rest
}

/// The bytes before the closing quote of a string whose opening quote precedes `text`.
fn string_length(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.bytes().position(|byte| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    })
}

/// The value at the start of `text`, if it is an integer or a non-empty array of integers.
fn leading_integers(text: &str) -> Option<&str> {
    let is_digit = |it: char| it.is_ascii_digit() || it == '-';
    match text.strip_prefix('[') {
        Some(items) => {
            let end = items.find(|it| !is_digit(it) && it != ',')?;
            (end > 0 && items[end..].starts_with(']')).then(|| &text[..end + 2])
        }
        None => {
            let end = text.find(|it| !is_digit(it))?;
            (end > 0 && text[end..].starts_with([',', '}'])).then(|| &text[..end])
        }
    }
}

fn is_large(integer: &str) -> bool {
    !integer.trim_start_matches('-').parse::<u64>().is_ok_and(|it| it <= EXACT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_integers_and_timestamps_get_a_string() {
        for (json, expected) in [
            (r#"{"a":9007199254740992}"#, r#"{"a":9007199254740992,"a_str":"9007199254740992"}"#),
            (
                r#"[{"x":{"lease":-9007199254740993,"b":1}}]"#,
                r#"[{"x":{"lease":-9007199254740993,"lease_str":"-9007199254740993","b":1}}]"#,
            ),
            (r#"{"ä\\":"\"","commit_ts":0}"#, r#"{"ä\\":"\"","commit_ts":0,"commit_ts_str":"0"}"#),
            (
                r#"{"a":[1,18446744073709551615]}"#,
                r#"{"a":[1,18446744073709551615],"a_str":["1","18446744073709551615"]}"#,
            ),
        ] {
            assert_eq!(with_strings(json), expected);
            assert_eq!(with_strings(expected), expected, "a second pass added a field");
        }
    }

    #[test]
    fn other_values_and_users_text_stay_as_they_are() {
        for json in [
            r#"{"a":9007199254740991,"b":[1,2],"c_ts":[],"d_ts":null,"e_ts":"7"}"#,
            r#"{"a":90071992547409930.5,"b":1e300,"c":[90071992547409930.5]}"#,
            r#"{"value":"{\"commit_ts\":462872921866502146}"}"#,
            r#"["commit_ts",462872921866502146]"#,
            r#"{"unfinished"#,
        ] {
            assert_eq!(with_strings(json), json);
        }
    }
}
